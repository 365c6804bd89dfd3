#!/usr/bin/env bash
# Breaks the nodes of a cluster at random while clients connect, call and change settings, and checks from outside that
# the limit holds, that each response is that of its request, and that no acknowledged change is lost. Needs root.
#
#   --minutes N   length (10)
#   --seed S      repeats the choices of an earlier run; by default a new one, which is printed
#
# Exit codes: 0 everything held; 1 something did not; 2 wrong usage.
set -euo pipefail

script=$(readlink -f "${BASH_SOURCE[0]}")
minutes=10 seed=$RANDOM
while (($#)); do
    case $1 in
        --minutes | --seed)
            [[ ${2:-} =~ ^[0-9]+$ ]] || {
                echo "fault-run: $1 needs a number" >&2
                exit 2
            }
            declare "${1#--}=$2"
            shift
            ;;
        -h | --help)
            sed -n '2,8p' "$script" | sed 's/^# \{0,1\}//'
            exit
            ;;
        *)
            echo "fault-run: unknown option $1; see $script --help" >&2
            exit 2
            ;;
    esac
    shift
done
((EUID == 0)) || {
    echo "fault-run: it makes networks of its own, so run it as root" >&2
    exit 2
}
cd "$(dirname "$(dirname "$script")")"
export ERLMCP_FAULT_MINUTES=$minutes ERLMCP_FAULT_SEED=$seed
exec tests/e2e/run.sh tests/e2e/test_faults.py
