#!/usr/bin/env bash
# The end-to-end tests: builds the binaries, makes a Python environment under target/, runs pytest.
#   tests/e2e/run.sh                            all groups
#   tests/e2e/run.sh GROUP...                   alone, latency, stress, parallel, model; see docs/testing.md
#   tests/e2e/run.sh tests/e2e/test_limit.py    pytest with these arguments, one test after another
#   tests/e2e/run.sh --install                  only makes the Python environment and fetches Prometheus
# ERLMCP_BIN names another binary to test. E2E_WORKERS: how many files of the group parallel run at a time (3, at most 4).
set -euo pipefail
here=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
cd "$here/../.."

venv=$PWD/target/venv
# Python compiles a module at its first use, and keeps the result. Most of the installed ones are never used.
unset PYTHONDONTWRITEBYTECODE
# One installation at a time.
mkdir -p target
exec 9>target/install.lock
flock 9
if ! cmp -s tests/e2e/requirements.txt "$venv/.installed"; then
    python3 -m venv "$venv"
    "$venv/bin/python" -m pip install --quiet --no-compile --disable-pip-version-check -r tests/e2e/requirements.txt
    cp tests/e2e/requirements.txt "$venv/.installed"
fi
# The programs of Prometheus read the metrics as operators do. The package is only unpacked, as its installation would
# start a service.
if ! command -v promtool >/dev/null && [[ ! -x target/prometheus/usr/bin/promtool ]] && command -v apt-get >/dev/null; then
    fetched=$(mktemp -d)
    fetch() { (cd "$fetched" && apt-get download -qq prometheus) >/dev/null 2>&1; }
    fetch || { { apt-get update -qq || sudo -n apt-get update -qq; } >/dev/null 2>&1 && fetch; } || true
    if ls "$fetched"/prometheus_*.deb >/dev/null 2>&1; then dpkg -x "$fetched"/prometheus_*.deb target/prometheus; fi
    rm -r "$fetched"
fi
exec 9>&-
if [[ ${1:-} == --install ]]; then exit; fi

if [[ -z ${ERLMCP_BIN:-} ]]; then
    cargo build --quiet --workspace --bins --test tidy
    export ERLMCP_BIN=${CARGO_TARGET_DIR:-$PWD/target}/debug/erlmcp-node
fi

out=$(mktemp)
trap 'rm -f "$out"' EXIT
code=0
run() { "$venv/bin/python" -m pytest -p no:cacheprovider "$@" 2>&1 | tee -a "$out" || code=$?; }
(($#)) || set -- alone latency stress parallel model
while (($#)); do
    case $1 in
        alone) run -s --durations=15 -m "alone and not latency" tests/e2e ;;
        latency) run -s --durations=5 -m latency tests/e2e ;;
        stress) run -s --durations=5 tests/cluster_stress ;;
        parallel) run -n "${E2E_WORKERS:-3}" --dist loadfile --no-loadscope-reorder --durations=15 -m "not (alone or latency or computes)" tests/e2e ;;
        model) run --durations=2 -m computes tests/e2e ;;
        *)
            run -s --durations=5 "$@"
            break
            ;;
    esac
    shift
done
of() { { grep -E '^=+ .* in [0-9.]+' "$out" | grep -oE "[0-9]+ $1" || true; } | awk '{ n += $1 } END { print n + 0 }'; }
passed=$(of passed)
failed=$(($(of failed) + $(of error)))
if ((code != 0 && failed == 0)); then failed=1; fi
echo "$passed passed, $failed failed"
exit "$code"
