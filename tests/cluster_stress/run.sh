#!/usr/bin/env bash
# The stress suite: fourteen cases in four groups, on a cluster that it starts on this machine and stops at the end. The
# table at the end names the size at which each case ran, and what forbade a larger one.
#
#   --full         up to 100,000 clients, and five minutes of load; takes 15 minutes. Without it, a minute
#   --group NAME   one of formation, scaling, performance, reliability
#
#   ERLMCP_BIN=    program of the nodes, with erlmcp-load beside it; if empty, both are built
# Exit codes: 0 all cases passed; 1 one failed; 2 wrong usage.
set -euo pipefail

script=$(readlink -f "${BASH_SOURCE[0]}")
cd "$(dirname "$script")/../.."
cases=tests/cluster_stress
while (($#)); do
    case $1 in
        --full) export ERLMCP_STRESS_FULL=yes ;;
        --group)
            cases=tests/cluster_stress/test_${2:-}.py
            [[ -f $cases ]] || {
                echo "cluster_stress: --group is one of formation, scaling, performance, reliability" >&2
                exit 2
            }
            shift
            ;;
        -h | --help)
            sed -n '2,9p' "$script" | sed 's/^# \{0,1\}//'
            exit
            ;;
        *)
            echo "cluster_stress: unknown option $1; see $script --help" >&2
            exit 2
            ;;
    esac
    shift
done
tests/e2e/run.sh --check
if [[ -n ${ERLMCP_STRESS_FULL:-} && -z ${ERLMCP_BIN:-} ]]; then
    ERLMCP_BIN=$(scripts/build.sh erlmcp-node erlmcp-load)/erlmcp-node
    export ERLMCP_BIN
fi
exec tests/e2e/run.sh "$cases"
