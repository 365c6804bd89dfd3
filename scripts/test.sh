#!/usr/bin/env bash
# All tests: Rust tests, then end-to-end tests. The last line has the numbers of passed and failed tests.
# Exit codes: 0 all passed; 1 a test failed, or none ran.
#
# End to end: tests/e2e/run.sh, whose last line is "N passed, N failed".
set -uo pipefail

root=$(dirname "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")")
cd "$root" || exit 1
export CARGO_TERM_COLOR=never

out=$(mktemp)
documented=$(mktemp)
trap 'rm -f "$out" "$documented"' EXIT
passed=0
failed=0

# Runs a command, prints its output, and keeps it in $out.
shown() {
    printf '\n== %s\n' "$*"
    "$@" 2>&1 | tee "$out"
    return "${PIPESTATUS[0]}"
}

# The sum of all numbers that stand before the word $1 on lines that match $2.
sum() {
    { grep -E "$2" "$out" || true; } | grep -oE "[0-9]+ $1" | awk '{ n += $1 } END { print n + 0 }'
}

# Adds the counts of lines that match $2; a command that failed ($1) and counted no failure counts as one.
count() {
    local code=$1 pattern=$2 bad=0 word
    for word in failed 'timed out' error; do
        bad=$((bad + $(sum "$word" "$pattern")))
    done
    ((code == 0 || bad > 0)) || bad=1
    passed=$((passed + $(sum passed "$pattern")))
    failed=$((failed + bad))
}

# The same as in scripts/check.sh: without the tests, cargo would build the dependencies with other features.
cargo build --quiet --workspace --tests --bins || exit 1
programs=${CARGO_TARGET_DIR:-$root/target}/debug

# The documentation gets the processor time that the other tests leave.
nice -n 19 cargo test --workspace --doc >"$documented" 2>&1 &
documenting=$!

if cargo nextest --version >/dev/null 2>&1; then
    # Most tests wait for something.
    shown cargo nextest run --workspace --no-fail-fast --status-level fail --final-status-level fail \
        --test-threads $((3 * $(nproc)))
    count $? '^ *Summary '
else
    shown cargo test --workspace --all-targets --no-fail-fast
    count $? '^test result:'
fi

printf '\n== cargo test --workspace --doc\n'
wait "$documenting"
code=$?
tee "$out" <"$documented"
count "$code" '^test result:'

ERLMCP_BIN=${ERLMCP_BIN:-$programs/erlmcp-node} shown tests/e2e/run.sh
count $? '^[0-9]+ passed, [0-9]+ failed$'

printf '\n%s passed, %s failed\n' "$passed" "$failed"
((failed == 0 && passed > 0))
