#!/usr/bin/env bash
# All tests: end-to-end tests, then Rust tests. The last line has the numbers of passed and failed tests.
# Exit codes: 0 all passed; 1 a test failed, or none ran.
set -uo pipefail

root=$(dirname "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")")
cd "$root" || exit 1
export CARGO_TERM_COLOR=never

out=$(mktemp)
beside=$(mktemp)
computing=''
trap 'rm -f "$out" "$beside"; [[ -z $computing ]] || kill -- "-$computing"' EXIT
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

# Most tests wait for half of their time. The shell command $1 gets that time, and no more: Linux divides processors
# among sessions first (autogroup), so it has a session of its own with the lowest weight.
start_in_idle_time() {
    printf '\n== meanwhile: %s\n' "$1" >"$beside"
    setsid chrt --idle 0 bash -c "{ echo 19 >/proc/self/autogroup; } 2>/dev/null; $1" >>"$beside" 2>&1 &
    computing=$!
}

# Waits for that command, prints its output, and keeps it in $out.
finish_idle_work() {
    wait "$computing"
    local code=$?
    computing=''
    tee "$out" <"$beside"
    return "$code"
}

totals='^[0-9]+ passed, [0-9]+ failed$'
built=${CARGO_TARGET_DIR:-$root/target}/debug/erlmcp-node
end_to_end() {
    ERLMCP_BIN=${ERLMCP_BIN:-$built} shown tests/e2e/run.sh "$@"
    count $? "$totals"
}

# Without a test among the targets, cargo would build the dependencies with other features, and later once more.
shown cargo build --quiet --workspace --bin erlmcp-node --test tidy || exit 1

start_in_idle_time 'cargo build --quiet --workspace --tests --bins'
end_to_end alone
finish_idle_work || exit 1

end_to_end latency

start_in_idle_time "ERLMCP_BIN=${built@Q} tests/e2e/run.sh model; model=\$?; cargo test --quiet --workspace --doc && exit \$model"
end_to_end stress parallel
finish_idle_work
count $? "^test result:|$totals"

if cargo nextest --version >/dev/null 2>&1; then
    # Most tests wait for something.
    shown cargo nextest run --workspace --no-fail-fast --status-level fail --final-status-level fail \
        --test-threads $((4 * $(nproc)))
    count $? '^ *Summary '
else
    shown cargo test --workspace --all-targets --no-fail-fast
    count $? '^test result:'
fi

printf '\n%s passed, %s failed\n' "$passed" "$failed"
((failed == 0 && passed > 0))
