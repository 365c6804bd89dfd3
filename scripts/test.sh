#!/usr/bin/env bash
# All tests: those in Rust, then the end-to-end tests. The last lines say what was skipped and why, and how many passed.
#
# usage: test.sh           builds, and runs all tests
#        test.sh --check   only checks that the tools for that are installed
#
#   CI=true   a test that lacks something (root, Docker, the conformance suite) fails, and is not skipped
#
# docs/internals/testing.md shows how to run single tests.
# Exit codes: 0 all passed; 1 a test failed, or a tool is missing; 2 wrong usage.
set -euo pipefail

case $#:${1:-} in
    0: | 1:--check) ;;
    1:-h | 1:--help) exec sed -n '2,/^# Exit/s/^# \{0,1\}//p' "$0" ;;
    *)
        echo "test: unknown argument \"$*\"; see $0 --help" >&2
        exit 2
        ;;
esac
cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/.."
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}
scripts/build.sh --check
tests/e2e/run.sh --check
(($# == 0)) || exit 0
tests/e2e/run.sh --install

out=$(mktemp -d)
trap 'rm -r "$out"' EXIT
code=0

printf '\n== Rust tests\n'
# The programs of the end-to-end tests too: one build keeps all cores busy.
cargo build --locked --workspace --bins --tests
# Most tests wait for half of their time.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((2 * $(nproc)))}
# A test that cannot run on this machine adds a line to this file.
SKIPPED_TESTS_FILE=$out/skipped cargo test --locked --workspace --no-fail-fast --quiet -- --color never 2>&1 | tee "$out/rust" || code=1
printf '\n== end-to-end tests\n'
tests/e2e/run.sh 2>&1 | tee "$out/python" || code=1

# The sum of the numbers before the word $1 in the summaries of both runs.
total() {
    { grep -h '^test result:' "$out/rust"; grep -E '^=+ .* in [0-9.]+s' "$out/python" | tail -n 1; } |
        grep -oE "[0-9]+ $1" | awk '{ n += $1 } END { print n + 0 }' || true
}
touch "$out/skipped"
in_rust=$(wc -l <"$out/skipped")
printf '\n== summary\n'
{
    sed 's/^/1 /' "$out/skipped"
    sed -n 's/^SKIPPED \[\([0-9]*\)\] [^ ]* /\1 /p' "$out/python"
} | awk '{ count = $1; $1 = ""; by[$0] += count } END { for (why in by) print by[why] " skipped:" why }' | sort -rn
sed -n 's/^---- \(.*\) stdout ----$/failed: \1/p' "$out/rust"
sed -nE 's/^(FAILED|ERROR) (tests[^ ]*).*/failed: \2/p' "$out/python"
failed=$(($(total failed) + $(total error)))
# A test program that crashes counts nothing.
((code == 0 || failed > 0)) || failed=1
echo "$(($(total passed) - in_rust)) passed, $(($(total skipped) + in_rust)) skipped, $failed failed"
exit "$code"
