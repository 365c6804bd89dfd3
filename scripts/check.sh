#!/usr/bin/env bash
# All checks of a change: formatting, licences, lints, documentation, tests. The exit code is 0 if all pass.
#
# usage: check.sh              all checks
#        check.sh --no-lints   without Clippy and rustdoc, which analyse every dependency a second time
set -euo pipefail

case $#:${1:-} in
    0: | 1:--no-lints) ;;
    *)
        echo "check: unknown argument \"$*\"; the only one is --no-lints" >&2
        exit 2
        ;;
esac

cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/.."

step() {
    printf '\n== %s\n' "$*"
    "$@"
}

scripts/test.sh --check
step cargo fmt --all --check
if [[ -n ${CI:-} ]] || command -v cargo-deny >/dev/null; then
    step cargo deny --locked check --config .config/deny.toml licenses bans sources
else
    echo "licences are not checked: install cargo-deny (cargo install --locked cargo-deny)"
fi
if (($# == 0)); then
    step cargo clippy --locked --workspace --all-targets -- -D warnings
    RUSTDOCFLAGS="-D warnings" step cargo doc --locked --workspace --no-deps
fi
step scripts/test.sh
