#!/usr/bin/env bash
# Unpacks packages of this machine's distribution (Debian, Ubuntu) into a folder, with all that they depend on.
# It needs no root, installs nothing, and leaves the state of apt as it is.
#
# usage: unpack-packages.sh FOLDER PACKAGE...     for example: unpack-packages.sh /tmp/tree haproxy
#
# Exit codes: 0 done; 1 failed; 2 wrong usage.
set -euo pipefail

if (($# < 2)); then
    sed -n '2,/^# Exit/s/^# \{0,1\}//p' "$0"
    [[ ${1:-} == -h || ${1:-} == --help ]] || exit 2
    exit 0
fi
tree=$1
shift
if ! command -v apt-get >/dev/null; then
    echo "cannot fetch $*: that needs apt-get, which this distribution does not have" >&2
    exit 1
fi

state=$(mktemp -d)
trap 'rm -rf "$state"' EXIT
mkdir -p "$state"/{lists/partial,cache/archives/partial}
touch "$state/status"
# The hooks of this machine would clean its own cache, or tell other programs about an update.
printf '#clear %s;\n' APT::Update::{Pre-Invoke,Post-Invoke,Post-Invoke-Success} >"$state/apt.conf"
# With an empty status, apt takes every dependency for missing.
apt=(apt-get -qq -c "$state/apt.conf" -o "Dir::State=$state" -o "Dir::State::status=$state/status" -o "Dir::Cache=$state/cache"
    -o "Dir::Log=$state" -o "APT::Sandbox::User=$(id -un)" -o Debug::NoLocking=true -o Acquire::Languages=none)
echo "fetching the packages of $* ..." >&2
# One source that fails does not matter if the others have the packages.
"${apt[@]}" update >"$state/log" 2>&1 || true
if ! "${apt[@]}" install --yes --download-only --no-install-recommends "$@" >>"$state/log" 2>&1; then
    tail -n 5 "$state/log" | sed 's/^/    /' >&2
    echo "cannot fetch $*: check the names of the packages, and that apt-get update works on this machine" >&2
    exit 1
fi

# Packages expect these links, and some have files on both sides of them.
for folder in bin sbin lib lib64; do
    mkdir -p "$tree/usr/$folder"
    ln -sfn "usr/$folder" "$tree/$folder"
done
for package in "$state"/cache/archives/*.deb; do
    dpkg-deb --fsys-tarfile "$package" |
        tar -x -C "$tree" --keep-directory-symlink --same-permissions --no-same-owner --exclude='./usr/share/'{doc,info,locale,man}
done
