#!/usr/bin/env bash
# Starts a cluster on this machine, lets 100,000 clients connect, holds them for five minutes, and reports each
# connection that is lost, the latency, and the memory for a connection. Everything is stopped at the end.
#
#   --connections N   clients to hold (100000)
#   --duration S      seconds to hold them (300)
#   --rate N          requests per second of all clients together, or "max"; by default each sends one a minute
#   --mix             70 % by TCP, 10 % each by HTTP, WebSocket and HTTP with SSE, instead of TCP alone
#   --crowded N       N of the nodes get all clients, until these are full (all)
#   --more N          while they are held, N more clients try to connect, and must be refused
#   --kill            after a third of the time kill a node; its clients have to connect again
#   --floor           the same with the baseline servers instead of a cluster, to compare
#
#   ERLMCP_NODES=     number of nodes; by default as many as the limit of open files asks for, at least 4
#   ERLMCP_BIN=       program of the nodes, with erlmcp-load beside it; if empty, both are built by scripts/build.sh
#
# With root it uses a network of its own, so that other programs neither disturb it nor are disturbed.
# Exit codes: 0 nothing was lost; 1 a connection was lost or a request failed; 2 wrong usage; 3 it could not run.
set -euo pipefail

script=$(readlink -f "${BASH_SOURCE[0]}")
root=$(dirname "$(dirname "$script")")
# shellcheck source=scripts/load-cluster.sh
source "$root/scripts/load-cluster.sh"
connections=100000 duration=300 rate="" crowded=0 more=0 mix="" kill="" floor=""
words=("$@")
while (($#)); do
    case $1 in
        --connections | --duration | --rate | --crowded | --more)
            [[ ${2:-} =~ ^[0-9]{1,7}$ || "$1 ${2:-}" == "--rate max" ]] || die "$1 needs a number" 2
            declare "${1#--}=$2"
            shift
            ;;
        --mix | --kill | --floor) declare "${1#--}=yes" ;;
        -h | --help)
            sed -n '2,18p' "$script" | sed 's/^# \{0,1\}//'
            exit
            ;;
        *) die "unknown option $1; see $script --help" 2 ;;
    esac
    shift
done
[[ -z $floor || -z $mix$kill ]] || die "--floor cannot be combined with --mix or --kill" 2

own_network "${words[@]+"${words[@]}"}"

# Of a connection, with both ends: sockets and buffers of the kernel, and the state of the programs.
# Beyond the clients: the last places of the limit may stay with nodes that do not need them, and the messages for
# event streams take a few connections of their own.
kb=16 beyond=20
if [[ -n $mix ]]; then kb=24 beyond=100; fi
plan_nodes "$connections" "$kb"
((crowded > 0 && crowded <= nodes)) || crowded=$nodes
# The part of a killed node stays reserved for it.
if [[ -n $kill ]]; then beyond=$connections; fi
# Nodes without clients do not give all of their part away.
if ((crowded < nodes)); then beyond=$((nodes * per_node - connections)); fi
prepare
holding=""
# The trap calls it.
# shellcheck disable=SC2329
finish() {
    local code=$?
    trap - EXIT
    # A second Ctrl-C must not leave anything behind.
    trap '' INT TERM
    [[ -z $holding ]] || kill "$holding" 2>/dev/null || true
    stop_all
    exit "$code"
}
trap finish EXIT
trap 'exit 130' INT TERM

if [[ -n $floor ]]; then
    start_floors
    say "$nodes of the baseline servers run"
else
    start_cluster $((connections + beyond))
    say "$nodes nodes run; these settings differ from the defaults:"
    settings | sed 's/^/  /'
fi

# Entries that were ever committed to the Raft log.
committed() {
    curl --silent --max-time 5 "http://127.0.0.1:$((base + 1221))/metrics" | awk '$1 == "erlmcp_raft_committed" { print $2 }'
}
# Connections as the nodes count them.
counted() {
    curl --silent --max-time 5 "http://127.0.0.1:$((base + 1221))/cluster/connections" |
        grep -o '"connections_open":{[^}]*}' | head -1 | grep -oE '[0-9]+' | awk '{ n += $1 } END { print n + 0 }'
}

targets=() weights=() ports=()
for n in $(seq 1 "$crowded"); do
    http=$((base + n - 1)) tcp=$((base + 1020 + n))
    if [[ -n $floor ]]; then
        targets+=("${floor_targets[n - 1]}") weights+=(1)
        continue
    fi
    targets+=("tcp://127.0.0.1:$tcp") weights+=(7) ports+=("$http" "$tcp")
    for scheme in ${mix:+http ws sse}; do
        targets+=("$scheme://127.0.0.1:$http") weights+=(1)
    done
done
words=(--connections "$connections" --duration "$duration" --expect errors=0)
if [[ -n $mix ]]; then
    printf -v weights '%s,' "${weights[@]}"
    words+=(--weights "${weights%,}")
fi
case $rate in
    "") words=(hold "${targets[@]}" "${words[@]}") ;;
    max) words=(run "${targets[@]}" "${words[@]}" --closed) ;;
    *) words=(run "${targets[@]}" "${words[@]}" --rate "$rate") ;;
esac
if [[ -n $kill ]]; then
    words+=(--reconnect)
else
    words+=(--expect lost=0)
    for pid in "${servers[@]}" "${floors[@]}"; do words+=(--pid "$pid"); done
fi
if [[ -z $floor ]]; then before=$(committed) began=$(date +%s%N); fi
"$load" "${words[@]}" &
holding=$!

if [[ -z $floor ]]; then
    while kill -0 "$holding" 2>/dev/null && (($(counted) < connections)); do sleep 0.5; done
    entries=$(($(committed) - before)) ms=$((($(date +%s%N) - began) / 1000000))
    say "the limit was shared out with $entries entries in the Raft log in $ms ms"
fi
if [[ -z $floor ]] && kill -0 "$holding" 2>/dev/null; then
    printf -v pattern '%s|' "${ports[@]}"
    established=$(ss -Htn state established | awk '{ print $3 }' | grep -cE ":(${pattern%|})\$" || true)
    say "the kernel has $established established connections at the nodes, which count $(counted)"
    if ((more)); then
        say "$more more clients try to connect:"
        "$load" ramp "tcp://127.0.0.1:$((base + 1021))" --connections "$more" --all --connect-rate 2000 \
            --expect "refused>$((more - beyond - 1))" 2>/dev/null
    fi
    if [[ -n $kill ]]; then
        sleep $((duration / 3))
        say "node $nodes is killed"
        kill -KILL "${servers[-1]}"
    fi
fi
code=0
wait "$holding" || code=$?
holding=""
exit "$code"
