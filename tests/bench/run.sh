#!/usr/bin/env bash
# All assertions on latency, rates and seconds. Run it on a quiet machine, before a release and after work on speed.
# It takes about ten minutes, plus the build. The table at the end shows each measurement beside its bound.
#
# usage: run.sh [--full] [ARGUMENTS OF PYTEST]     for example: run.sh -k leader
#
#   --full                the long forms, with up to 100,000 clients; takes an hour
#   ERLMCP_PROFILE=dist   or release, which is built much faster
#   ERLMCP_BIN=           the node to measure, with erlmcp-load beside it; if empty, both are built
#
# Exit codes: 0 every bound is kept; 1 one is missed, or a tool is missing.
set -euo pipefail

case ${1:-} in
    -h | --help) exec sed -n '2,/^# Exit/s/^# \{0,1\}//p' "$0" ;;
    --full)
        export ERLMCP_STRESS_FULL=yes ERLMCP_BUDGET_S=30 ERLMCP_HOSTILE_FULL=1 ERLMCP_FLOOD_S=20 ERLMCP_KILLS=20
        export ERLMCP_PAIRS=5 ERLMCP_IDLE_S=60
        shift
        ;;
esac
cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/../.."
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}
scripts/test.sh --check
tests/e2e/run.sh --install

if [[ -z ${ERLMCP_BIN:-} ]]; then
    export ERLMCP_PROFILE=${ERLMCP_PROFILE:-dist}
    ERLMCP_BIN=$(scripts/build.sh erlmcp-node erlmcp-load)/erlmcp-node
    export ERLMCP_BIN
    cargo build --locked --profile "$ERLMCP_PROFILE" -p erlmcp-node -p erlmcp-load -p erlmcp-bench --bin micro-bench
    # This upstream is not measured.
    cargo build --locked --workspace --bin hello-tools --test tidy
fi
exec tests/e2e/run.sh tests/bench -v "$@"
