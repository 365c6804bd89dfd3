#!/usr/bin/env bash
# All checks of a change: formatting, lints, documentation, tests. The exit code is 0 if all pass.
set -euo pipefail

cd "$(dirname "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")")"

step() {
    printf '\n== %s\n' "$*"
    "$@"
}

step cargo fmt --all --check
for script in scripts/*.sh scripts/lint/*.sh .ci/run; do
    step bash -n "$script"
done
if command -v shellcheck >/dev/null; then
    step shellcheck scripts/*.sh scripts/lint/*.sh .ci/run
fi
# Lints are checked while the tests are built, and documentation while its examples are tested.
export RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/lint/rustc.sh RUSTDOC=$PWD/scripts/lint/rustdoc.sh
# That wrapper also optimises the node, so four files of end-to-end tests can run at a time.
export E2E_WORKERS=4
step scripts/test.sh
