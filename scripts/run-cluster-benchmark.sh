#!/usr/bin/env bash
# Measures a cluster, and compares it with the baseline servers in the same run. Without --target it starts a
# cluster of its own on this machine, and stops it at the end, also on Ctrl-C.
#
#   --quick              small sizes, about two minutes in all
#   --only NAME,...      some of: throughput, latency, scaling, sustained, failure
#   --target HOST:PORT,...  measure a running cluster by HTTP
#   --with-failure COMMAND  with --target: run `failure` too. The command kills node $NODE, which must start again by
#                           itself, as under systemd
#   --compare OLD.json   show what changed since an earlier run
#   --out DIR            where the results go (logs/benchmark)
#
#   throughput  the most requests per second
#   latency     percentiles at half of that
#   scaling     100 to 100,000 clients: how fast they are admitted, and what each costs
#   sustained   100,000 clients for five minutes: is one lost?
#   failure     the leader is killed, 20 times (--quick: once), then another node: time until another node leads, until
#               the others have noticed it, until its clients are back, and until the whole limit can be used again
#
# Results: TIME.html for people, TIME.json for programs and --compare, TIME.csv with a line for each metric, and
# TIME.log. Each metric is measured in turns with the baseline servers.
# Exit codes: 0 all targets are reached; 1 one is missed; 2 wrong usage; 3 it could not measure.
# Examples: scripts/run-cluster-benchmark.sh --quick
#           scripts/run-cluster-benchmark.sh --only latency --compare logs/benchmark/20261224-120000.json
set -euo pipefail

script=$(readlink -f "${BASH_SOURCE[0]}")
root=$(dirname "$(dirname "$script")")
# shellcheck source=scripts/load-cluster.sh
source "$root/scripts/load-cluster.sh"
all=throughput,latency,scaling,sustained,failure
quick="" only=$all target="" with_failure="" compare="" out=$root/logs/benchmark
words=("$@")
while (($#)); do
    case $1 in
        --quick) quick=yes ;;
        --only | --target | --with-failure | --compare | --out)
            [[ -n ${2:-} ]] || die "$1 needs a value" 2
            name=${1#--}
            declare "${name//-/_}=$2"
            shift
            ;;
        -h | --help)
            sed -n '2,24p' "$script" | sed 's/^# \{0,1\}//'
            exit
            ;;
        *) die "unknown option $1; see $script --help" 2 ;;
    esac
    shift
done
for name in ${only//,/ }; do
    [[ ,$all, == *,$name,* ]] || die "there is no benchmark $name; choose from $all" 2
done
[[ -z $with_failure || -n $target ]] || die "--with-failure needs --target; without it, nodes are killed anyway" 2
[[ -z $compare || -r $compare ]] || die "cannot read $compare" 2
compare=${compare:+$(readlink -f "$compare")}
out=$(readlink -m "$out")
[[ -n $target ]] || own_network "${words[@]+"${words[@]}"}"

if [[ -n $quick ]]; then
    clients=1000 turns=3 seconds=2 sizes=(100 1000 10000) held=10000 held_s=15 kills=1
else
    clients=10000 turns=5 seconds=5 sizes=(100 1000 10000 25000 50000 75000 100000) held=100000 held_s=300 kills=20
fi
largest=$clients
if [[ ,$only, == *,scaling,* || ,$only, == *,sustained,* ]]; then largest=$held; fi
result=$out/$(date +%Y%m%d-%H%M%S)
{ mkdir -p "$out" && (echo "$script ${words[*]-}" >"$result.log"); } 2>/dev/null || die "cannot write to $out; is the disk full?"
say() { printf '%s\n' "$*" | tee -a "$result.log"; }
plan_nodes "$largest" 16
prepare
runs=$directory/runs working=""
: >"$runs"
# The trap calls it.
# shellcheck disable=SC2329
finish() {
    local code=$?
    trap - EXIT
    # A second Ctrl-C must not leave anything behind.
    trap '' INT TERM
    [[ -z $working ]] || kill "$working" 2>/dev/null || true
    # Also what an interrupted run has so far.
    if grep -q '"benchmark"' "$runs"; then
        "$load" report "$runs" --out "$result" ${compare:+--compare "$compare"} | tee -a "$result.log" ||
            { ((code)) || code=$?; }
    fi
    stop_all
    exit "$code"
}
trap finish EXIT
trap 'exit 130' INT TERM

# ask URL: the response of a node; empty if it does not.
ask() { curl --silent --fail --max-time 1 "$1" || true; }
# Address of each node, by its number.
urls=()
if [[ -n $target ]]; then
    targets=() rest=(--allow-remote)
    for address in ${target//,/ }; do
        node=$(ask "http://$address/cluster/status" | grep -oE '"node":\{"id":[0-9]+' | grep -oE '[0-9]+$') ||
            die "cannot connect to $address, or it is not a node of erlmcp"
        [[ $(ask "http://$address/readyz") == ready* ]] || die "node $node at $address is not ready"
        targets+=("http://$address") urls[node]=http://$address
    done
    say "measuring ${#targets[@]} nodes of a running cluster"
else
    # A killed node takes its connections with it for so long.
    export ERLMCP_QUOTA_LEASE_MS=8000
    start_cluster $((largest * 2))
    targets=() rest=()
    for n in $(seq 1 "$nodes"); do
        targets+=("tcp://127.0.0.1:$((base + 1020 + n))") urls[n]=http://127.0.0.1:$((base + 1220 + n))
    done
    for pid in "${servers[@]}"; do rest+=(--pid "$pid"); done
    say "$nodes nodes run on this machine"
fi
ids=("${!urls[@]}")
status=$(ask "${urls[ids[0]]}/cluster/status")
members=$(ask "${urls[ids[0]]}/cluster/members")
# The first one is that of the whole cluster.
version=$(grep -oE '"build_info":\{[^}]*\}' <<<"$members" | head -1 | grep -oE '"[0-9][^"]*"' | tr -d '"')
[[ $version != *$'\n'* ]] || die "the nodes have different versions: ${version//$'\n'/ and }"
limit=$(grep -oE '"limit":[0-9]+' <<<"$status" | grep -oE '[0-9]+$')
((limit >= largest)) ||
    die "the cluster admits $limit connections, and $largest are needed; use --quick, or: erlmcp-node quota set --connections N"
start_floors "${target:+http}"
floor_rest=()
for pid in "${floors[@]}"; do floor_rest+=(--pid "$pid"); done

text() { tr -d '"\\\n' | sed 's/  */ /g'; }
{
    printf '{"about":{"time":"%s","version":"%s",' "$(date --iso-8601=seconds)" "$version"
    printf '"machine":"%s, %s processors, %s MB",' "$(sed -n 's/^model name.*: //p' /proc/cpuinfo | head -1 | text)" \
        "$(nproc)" "$(($(sed -n 's/^MemTotal: *\([0-9]*\) kB/\1/p' /proc/meminfo) / 1024))"
    printf '"kernel":"%s","open_files":"%s",' "$(uname -r | text)" "$(ulimit -Hn)"
    printf '"nodes":"%s","settings":"%s"}}\n' "${#targets[@]}" \
        "$([[ -n $target ]] || settings | sed 's/$/;/' | tr '\n' ' ' | text)"
} >>"$runs"

# finished BENCHMARK SERVER CLIENTS: waits for the load that runs, and keeps its report.
finished() {
    wait "$working" || die "$1 with $3 clients: $(tail -1 "$directory/said")"
    working=""
    { echo "$1, $2, $3 clients:" && cat "$directory/said"; } >>"$result.log"
    printf '{"benchmark":"%s","server":"%s","clients":%s,"report":%s}\n' \
        "$1" "$2" "$3" "$(tr -d '\n' <"$directory/report")" >>"$runs"
}

# measure TURNS BENCHMARK CLIENTS WORDS...: the same load on the baseline servers and on the cluster, in turns.
loaded="floor cluster"
measure() {
    local benchmark=$2 count=$3 server to
    for _ in $(seq "$1"); do
        for server in $loaded; do
            to=("${targets[@]}" "${rest[@]}")
            if [[ $server == floor ]]; then to=("${floor_targets[@]}" "${floor_rest[@]}"); fi
            "$load" "$4" "${to[@]}" --connections "$count" "${@:5}" --json >"$directory/report" 2>"$directory/said" &
            working=$!
            finished "$benchmark" "$server" "$count"
        done
    done
}
# The highest rate of the cluster so far.
highest() { sed -n 's/.*"server":"cluster".*"rate": *\([0-9]*\).*/\1/p' "$runs" | sort -n | tail -1; }

# Milliseconds since $1, in nanoseconds.
since() { printf '%s' $((($(date +%s%N) - $1) / 1000000)); }
leader_seen_by() { ask "${urls[$1]}/cluster/status" | grep -oE '"leader":[0-9]+' | grep -oE '[0-9]+'; }
# event TEXT [MS]: something that happened while nodes are killed.
event() {
    printf '{"benchmark":"failure","event":"%s","second":%s,"ms":%s}\n' \
        "$1" $(($(since "$failure_began") / 1000)) "${2:-null}" >>"$runs"
}
# until_is EVENT FUNCTION WORDS...: waits until the function succeeds, and notes the time since the node was killed.
until_is() {
    local name=$1
    shift
    until "$@"; do
        (($(since "$killed") < 60000)) || die "failure: not within a minute: $name"
        sleep 0.02
    done
    event "$name" "$(since "$killed")"
}
another_leads() { [[ $(leader_seen_by "$1") =~ ^[0-9]+$ && $(leader_seen_by "$1") != "$2" ]]; }
is_gone() { [[ $(ask "${urls[$1]}/cluster/status") == *"\"missing_nodes\":[$2]"* ]]; }
# Every node is ready, and none waits for connections of its former process.
is_whole() {
    local url
    for url in "${urls[@]}"; do [[ $(ask "$url/readyz") == ready* ]] || return 1; done
    [[ $(ask "$url/cluster/quota" | grep -o '"state":"live"' | wc -l) == "${#urls[@]}" ]]
}

# Kills node $1, which another one observes.
lose() {
    local lost=$1 leader=$2 other
    for other in "${!urls[@]}"; do ((other == lost)) || break; done
    killed=$(date +%s%N)
    if [[ -n $target ]]; then
        NODE=$lost bash -c "$with_failure" || die "failure: the command to kill node $lost failed"
    else
        kill -KILL "${servers[lost - 1]}"
    fi
    event "node $lost is killed$( ((lost != leader)) || echo ', which leads')"
    ((lost != leader)) || until_is "another node leads" another_leads "$other" "$lost"
    [[ -n $target ]] || until_is "the other nodes have noticed it" is_gone "$other" "$lost"
    if [[ -z $target ]]; then
        scripts/start-cluster.sh start >"$directory/start.log" || die "node $lost did not come back"
        read -r "servers[lost - 1]" _ <"$directory/logs/node$lost.pid"
    fi
    until_is "the whole limit can be used again" is_whole
}

failure() {
    local leader
    # The text of the load before this one must not count.
    : >"$directory/said"
    "$load" hold "${targets[@]}" ${target:+--allow-remote} --connections "$clients" --interval 5 --reconnect --json \
        --duration $((kills * 6 + 12)) >"$directory/report" 2>"$directory/said" &
    working=$!
    until grep -q "second 1:" "$directory/said"; do
        kill -0 "$working" 2>/dev/null || die "failure: $(tail -1 "$directory/said")"
        sleep 0.1
    done
    failure_began=$(date +%s%N)
    for _ in $(seq "$kills"); do
        leader=$(leader_seen_by "${ids[0]}") || die "failure: no node leads"
        lose "$leader" "$leader"
    done
    leader=$(leader_seen_by "$leader") || die "failure: no node leads"
    lose $((leader % ${#urls[@]} + 1)) "$leader"
    finished failure cluster "$clients"
}

for name in ${only//,/ }; do
    say "$name ..."
    case $name in
        throughput) measure "$turns" throughput "$clients" run --closed --duration "$seconds" ;;
        latency)
            [[ -n $(highest) ]] || measure 1 throughput "$clients" run --closed --duration "$seconds"
            measure "$turns" latency "$clients" run --rate $(($(highest) / 2 + 1)) --duration "$seconds"
            ;;
        scaling) for size in "${sizes[@]}"; do measure 1 scaling "$size" hold --interval 10 --duration 3; done ;;
        sustained) loaded=cluster measure 1 sustained "$held" hold --duration "$held_s" --interval $((held_s < 60 ? held_s : 60)) ;;
        failure)
            if [[ -n $target && -z $with_failure ]]; then
                say "  left out, as it kills nodes; see --with-failure"
            else
                failure
            fi
            ;;
    esac
done
