#!/usr/bin/env bash
# The end-to-end tests: makes a Python environment below target/, builds the programs, runs pytest.
#
# usage: run.sh                            all tests, some files at a time
#        run.sh tests/e2e/test_limit.py    pytest with these arguments, one test after another
#        run.sh --check                    only checks that the tools are installed
#        run.sh --install                  makes the Python environment, and fetches Prometheus
#
#   ERLMCP_BIN=   the node to test, with erlmcp-load beside it; if empty, all programs are built
#
# Exit codes: those of pytest; 1 also if a tool is missing.
set -euo pipefail

case ${1:-} in -h | --help) exec sed -n '2,/^# Exit/s/^# \{0,1\}//p' "$0" ;; esac
cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/../.."
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}

die() {
    printf 'test: %s\n' "$1" >&2
    exit 1
}

python3 -c 'import sys; assert sys.version_info >= (3, 11)' 2>/dev/null ||
    die "Python 3.11 or later is missing: install the packages python3 and python3-venv"
python3 -c 'import ensurepip, venv' 2>/dev/null || die "Python's module venv is missing: install the package python3-venv"
for tool in curl:curl ss:iproute2 pgrep:procps; do
    command -v "${tool%:*}" >/dev/null || die "${tool%:*} is missing: install the package ${tool#*:}"
done
[[ ${1:-} != --check ]] || exit 0
[[ -n ${ERLMCP_BIN:-} || ${1:-} == --install ]] || scripts/build.sh --check

venv=$PWD/target/venv
if ! cmp -s tests/e2e/requirements.txt "$venv/.installed"; then
    echo "installing the Python packages of the tests into target/venv ..."
    python3 -m venv "$venv"
    "$venv/bin/python" -m pip install --quiet --disable-pip-version-check -r tests/e2e/requirements.txt
    cp tests/e2e/requirements.txt "$venv/.installed"
fi
if [[ ${1:-} == --install ]]; then
    # Prometheus reads the metrics as it does for operators. Without it, its tests are skipped.
    command -v promtool >/dev/null || [[ -x target/prometheus/usr/bin/promtool ]] ||
        scripts/unpack-packages.sh target/prometheus prometheus || true
    exit 0
fi

if [[ -z ${ERLMCP_BIN:-} ]]; then
    # With a test among the targets, the dependencies have the features of `cargo test` and are not built twice.
    cargo build --locked --workspace --bins --test tidy
    export ERLMCP_BIN=$CARGO_TARGET_DIR/debug/erlmcp-node
fi

(($# == 0)) || exec "$venv/bin/python" -m pytest -s "$@"
# Most tests wait for half of their time. Each worker has a range of ports, and there are four of them.
workers=$(($(nproc) < 3 ? $(nproc) + 1 : 4))
exec "$venv/bin/python" -m pytest -n "$workers" --dist loadfile --no-loadscope-reorder --durations=10 tests/e2e tests/cluster_stress
