#!/usr/bin/env bash
# Makes an image from packages of this machine's distribution, for a Docker engine that reaches no registry.
# It needs no root and installs nothing. The packages are unpacked, not configured.
#
# usage: make-image.sh IMAGE PACKAGE...     for example: make-image.sh python:local python3 dash
#
# Exit codes: 0 done; 1 failed; 2 wrong usage.
set -euo pipefail

if (($# < 2)); then
    sed -n '2,/^# Exit/s/^# \{0,1\}//p' "$0"
    [[ ${1:-} == -h || ${1:-} == --help ]] || exit 2
    exit 0
fi
image=$1
shift
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
# Containers run as other users than this one.
umask 022
chmod 755 "$tree"
"$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/../unpack-packages.sh" "$tree" "$@"
tar -C "$tree" --owner=0 --group=0 -c . |
    docker import --change 'ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin' - "$image" >/dev/null
echo "made the image $image"
