#!/usr/bin/env bash
# The one build that all scripts use. It shows its progress on standard error, and prints the folder of the programs.
#
# usage: build.sh [PROGRAM...]   erlmcp-node (the default), erlmcp-load
#        build.sh --check        only checks that the tools for a build are installed
#
#   ERLMCP_PROFILE=release   or dist: faster programs with line tables, for publishing; its build takes much longer
#
# Exit codes: 0 done; 1 a tool is missing, or the build failed; 2 wrong usage.
set -euo pipefail

die() {
    printf 'build: %s\n' "$1" >&2
    exit "${2:-1}"
}

profile=${ERLMCP_PROFILE:-release}
[[ $profile == release || $profile == dist ]] || die "ERLMCP_PROFILE is \"$profile\"; it must be release or dist" 2
programs=()
for word in "${@:-erlmcp-node}"; do
    case $word in
        erlmcp-node | erlmcp-load) programs+=(--bin "$word") ;;
        --check) ;;
        -h | --help) exec sed -n '2,/^# Exit/s/^# \{0,1\}//p' "$0" ;;
        *) die "there is no program \"$word\"; choose erlmcp-node or erlmcp-load" 2 ;;
    esac
done

cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/.."
wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
# Without a toolchain, the cargo of rustup is there but does not run.
found=$(cargo --version 2>/dev/null) || die "Rust is missing: install Rust $wanted or later from https://rustup.rs"
read -r _ found _ <<<"$found"
printf '%s\n' "$wanted" "$found" | sort --version-sort --check=quiet ||
    die "Rust $found is too old: install Rust $wanted or later, for example with rustup update"
command -v cc >/dev/null || die "a C compiler (cc) is missing: install build-essential on Debian and Ubuntu, or gcc elsewhere"
command -v make >/dev/null || die "make is missing: install the package make"
((${#programs[@]})) || exit 0

# The scripts look for the programs here, whatever cargo's own configuration says.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-target}
folder=$(readlink -m "$CARGO_TARGET_DIR/$profile")
[[ -x $folder/erlmcp-node ]] || echo "The first build compiles about 250 crates, and takes some minutes." >&2
cargo build --locked --profile "$profile" "${programs[@]}" >&2 || die "the build failed"
echo "$folder"
