#!/usr/bin/env bash
# A cluster of local nodes. Works from any directory.
#
#   start     start the nodes that do not run, and wait until all report a healthy cluster
#   rolling   restart one node after the other, so that clients are served throughout
#   restart   stop all nodes, then start them
#   stop, status
#
#   ERLMCP_NODES=4            number of nodes (1 to 64)
#   ERLMCP_PORT_BASE=8080     first port: node N uses base+N-1 for clients
#   ERLMCP_DATA_DIR=data      state of the nodes, clusterN for node N
#   ERLMCP_LOG_DIR=logs/cluster   nodeN.log and nodeN.pid
#   ERLMCP_BIN=               program to run; if empty, it is built
#   ERLMCP_PROFILE=release    or dist, see scripts/build.sh
#   ERLMCP_START_TIMEOUT_S=60 time limit for forming the cluster
#   ERLMCP_STOP_TIMEOUT_S=30  time limit for stopping a node
#
# Relative paths are below the project. Exit codes: 0 done; 1 failed; 2 wrong usage; 3 (status) not all
# nodes run and are ready.
set -euo pipefail

usage() {
    sed -n '2,16p' "$script" | sed 's/^# \{0,1\}//'
    echo "usage: start-cluster.sh start|stop|restart|rolling|status"
}

say() { printf '%s\n' "$*"; }
warn() { printf 'start-cluster: %s\n' "$*" >&2; }
die() {
    warn "$1"
    exit "${2:-1}"
}

# A whole number from $2 to $3 under the name $4.
number() {
    if ! [[ $1 =~ ^[0-9]{1,6}$ ]] || ((10#$1 < $2 || 10#$1 > $3)); then
        die "$4 is \"$1\"; it must be a whole number between $2 and $3" 2
    fi
}

absolute() { case $1 in /*) printf '%s' "$1" ;; *) printf '%s/%s' "$root" "$1" ;; esac }

script=$(readlink -f "${BASH_SOURCE[0]}")
root=$(dirname "$(dirname "$script")")
nodes=${ERLMCP_NODES:-4}
base=${ERLMCP_PORT_BASE:-8080}
start_timeout=${ERLMCP_START_TIMEOUT_S:-60}
stop_timeout=${ERLMCP_STOP_TIMEOUT_S:-30}
number "$nodes" 1 64 ERLMCP_NODES
number "$base" 1024 64000 ERLMCP_PORT_BASE
number "$start_timeout" 1 3600 ERLMCP_START_TIMEOUT_S
number "$stop_timeout" 1 3600 ERLMCP_STOP_TIMEOUT_S
data=$(absolute "${ERLMCP_DATA_DIR:-data}")
logs=$(absolute "${ERLMCP_LOG_DIR:-logs/cluster}")
# ERLMCP_BIN is relative to the working directory.
bin=${ERLMCP_BIN:+$(readlink -f "$ERLMCP_BIN" || printf '%s' "$ERLMCP_BIN")}

# Environment of every node and command below.
export ERLMCP_PORT_BASE=$base ERLMCP_DATA_DIR=$data
export ERLMCP_CLUSTER_NODES_EXPECTED=${ERLMCP_CLUSTER_NODES_EXPECTED:-$nodes}
cd "$root"

now_ms() {
    local t=${EPOCHREALTIME/[.,]/}
    printf '%s' $((t / 1000))
}

log_of() { printf '%s/node%s.log' "$logs" "$1"; }
pid_file() { printf '%s/node%s.pid' "$logs" "$1"; }

# Every node that has a pid file, also those beyond ERLMCP_NODES of an earlier start.
known_nodes() {
    local file name
    for file in "$logs"/node*.pid; do
        name=${file##*/node}
        name=${name%.pid}
        if [[ $name =~ ^[0-9]+$ ]]; then printf '%s\n' "$name"; fi
    done | sort -n
}

# When the process was started, in ticks since boot: a number that a reused pid does not share.
started_at() {
    local stat
    read -r stat 2>/dev/null <"/proc/$1/stat" || return 1
    # The name in parentheses may hold anything; what follows the last one is fields 3 and up.
    read -ra fields <<<"${stat##*) }"
    [[ ${fields[0]} != Z ]] || return 1
    printf '%s' "${fields[19]}"
}

# The pid of node $1, if the process that this script started is still running.
alive() {
    local pid ticks words
    read -r pid ticks 2>/dev/null <"$(pid_file "$1")" || return 1
    [[ $pid =~ ^[0-9]+$ && $(started_at "$pid") == "$ticks" ]] || return 1
    mapfile -d '' words 2>/dev/null <"/proc/$pid/cmdline" || return 1
    [[ "${words[*]} " == *" start --id $1 "* ]] || return 1
    printf '%s' "$pid"
}

tail_of_log() {
    warn "last lines of $(log_of "$1"):"
    tail -n 15 "$(log_of "$1")" 2>/dev/null | sed 's/^/    /' >&2
}

find_binary() {
    if [[ -n $bin ]]; then
        [[ -x $bin ]] || die "ERLMCP_BIN=$bin is not executable"
    elif [[ ${1:-} == build ]]; then
        bin=$(scripts/build.sh)/erlmcp-node
    else
        bin=${CARGO_TARGET_DIR:-$root/target}/${ERLMCP_PROFILE:-release}/erlmcp-node
        [[ -x $bin ]] || bin=
    fi
}

# One start or stop at a time in one log directory. The nodes must not inherit the lock.
lock() {
    mkdir -p "$logs"
    exec 9>"$logs/.lock"
    if command -v flock >/dev/null && ! flock --nonblock 9; then
        die "another start or stop is running in $logs"
    fi
}

launch() {
    local pid
    # Its own session: ctrl-c in this terminal is not for the nodes.
    setsid "$bin" start --id "$1" >>"$(log_of "$1")" 2>&1 </dev/null 9>&- &
    pid=$!
    printf '%s %s\n' "$pid" "$(started_at "$pid" || printf 0)" >"$(pid_file "$1")"
    # The process is a copy of this script until it has started the program, and does not count as a node.
    while cmp -s "/proc/$$/cmdline" "/proc/$pid/cmdline"; do sleep 0.01; done
}

# State of node $1 in one word: ready, drained, stopping, waiting, or silent.
word_of() {
    case $("$bin" healthcheck --id "$1" 2>&1 && echo ready) in
        ready) printf ready ;;
        *"not ready"*": stopping"*) printf stopping ;;
        *"not ready"*": draining"*) printf drained ;;
        *"not ready"*) printf waiting ;;
        *) printf silent ;;
    esac
}

# Waits until the nodes in $all are ready or drained. It fails at once if one of them ends.
wait_ready() {
    local deadline=$(($(now_ms) + start_timeout * 1000)) waiting=("${all[@]}") next said=""
    while ((${#waiting[@]})); do
        next=()
        for n in "${waiting[@]}"; do
            if ! alive "$n" >/dev/null; then
                warn "node $n has ended"
                tail_of_log "$n"
                return 1
            fi
            case $(word_of "$n") in
                ready) ;;
                drained) say "  node $n is drained and refuses new clients; to end that: $bin undrain --id $n" ;;
                *) next+=("$n") ;;
            esac
        done
        waiting=("${next[@]+"${next[@]}"}")
        ((${#waiting[@]})) || break
        if (($(now_ms) > deadline)); then
            warn "not ready within $start_timeout s: node ${waiting[*]}"
            "$bin" healthcheck --id "${waiting[0]}" || true
            tail_of_log "${waiting[0]}"
            return 1
        fi
        if [[ $said != "${waiting[*]}" ]]; then
            said=${waiting[*]}
            say "  waiting for node $said"
        fi
        sleep 0.1
    done
}

# Says how the files differ from the configuration with which node $1 runs.
show_difference() {
    local url difference
    url=http://127.0.0.1:$((base + $1 - 1))
    difference=$("$bin" reload --dry-run --url "$url" 2>/dev/null) || return 0
    if [[ $difference != *"no upstream has changed" ]]; then
        say "  node $1 still runs with an older configuration: ${difference#*applied: }"
        say "  to apply changed upstreams: $bin reload --url $url"
    fi
}

wait_stopped() {
    local deadline=$(($(now_ms) + stop_timeout * 1000))
    while alive "$1" >/dev/null; do
        (($(now_ms) < deadline)) || die "node $1 did not stop within $stop_timeout s"
        sleep 0.05
    done
}

# Restarts one running node after the other; stops at the first that does not come back.
rolling() {
    find_binary build
    lock
    local n pid
    mapfile -t running < <(known_nodes)
    ((${#running[@]})) || die "no node is running; start them with: $script start"
    for n in "${running[@]}"; do
        pid=$(alive "$n") || die "node $n is not running; start it with: $script start"
        say "restarting node $n"
        kill -TERM "$pid"
        wait_stopped "$n"
        launch "$n"
        all=("$n")
        wait_ready || die "node $n did not come back; the other nodes were not restarted"
        "$bin" status --id "$n" --wait "$start_timeout" >/dev/null || die "the nodes after node $n were not restarted"
    done
    say "all nodes were restarted"
}

start() {
    find_binary build
    lock
    local began page fresh=0
    mapfile -t all < <(seq 1 "$nodes")
    for n in "${all[@]}"; do
        "$bin" init --id "$n" >"$(log_of "$n").init" 2>&1 || {
            cat "$(log_of "$n").init" >&2
            die "node $n cannot be initialised"
        }
        if grep -q "had been removed" "$(log_of "$n").init"; then say "  node $n had been removed and joins again"; fi
        rm -f "$(log_of "$n").init"
    done
    began=$(now_ms)
    for n in "${all[@]}"; do
        if alive "$n" >/dev/null && [[ $(word_of "$n") == stopping ]]; then
            say "  node $n is still stopping"
            wait_stopped "$n"
        fi
        if alive "$n" >/dev/null; then
            show_difference "$n"
            continue
        fi
        launch "$n"
        fresh=$((fresh + 1))
    done
    say "started $fresh of $nodes nodes ($((nodes - fresh)) were running already); logs in $logs"
    wait_ready || die "the cluster did not form; stop the nodes with: $script stop"
    page=$("$bin" status --id 1 --wait "$start_timeout") || die "the nodes keep running; stop them with: $script stop"
    say "formed and healthy after $(($(now_ms) - began)) ms"
    say
    say "$page"
    say
    local client='"capabilities":{},"clientInfo":{"name":"curl","version":"1"}'
    say "next:"
    say "  curl http://127.0.0.1:$base/cluster/status"
    say "  curl http://127.0.0.1:$base/mcp \\"
    say "    -H 'content-type: application/json' -H 'accept: application/json, text/event-stream' \\"
    say "    -d '{\"jsonrpc\":\"2.0\",\"id\":1,\"method\":\"initialize\",\"params\":{\"protocolVersion\":\"2025-11-25\",$client}}'"
    say "  $bin status --watch"
}

stop() {
    lock
    local pid deadline left=() still
    for n in $(known_nodes); do
        if pid=$(alive "$n"); then
            kill -TERM "$pid" 2>/dev/null || true
            left+=("$n")
        else
            rm -f "$(pid_file "$n")"
        fi
    done
    if ((${#left[@]} == 0)); then
        say "no node is running"
        return
    fi
    say "stopping node ${left[*]}"
    deadline=$(($(now_ms) + stop_timeout * 1000))
    while ((${#left[@]})); do
        still=()
        for n in "${left[@]}"; do
            if alive "$n" >/dev/null; then still+=("$n"); else rm -f "$(pid_file "$n")"; fi
        done
        left=("${still[@]+"${still[@]}"}")
        ((${#left[@]} && $(now_ms) < deadline)) || break
        sleep 0.05
    done
    for n in "${left[@]+"${left[@]}"}"; do
        if pid=$(alive "$n"); then
            warn "node $n did not stop within $stop_timeout s; killing it (pid $pid)"
            kill -KILL "$pid" 2>/dev/null || true
            while alive "$n" >/dev/null; do sleep 0.05; done
        fi
        rm -f "$(pid_file "$n")"
    done
    say "stopped"
}

status() {
    find_binary
    local missing=0 pid word answering=""
    for n in $(
        {
            seq 1 "$nodes"
            known_nodes
        } | sort -nu
    ); do
        if ! pid=$(alive "$n"); then
            say "node $n  is not running"
            missing=1
            continue
        fi
        word=runs
        if [[ -n $bin ]]; then word=$(word_of "$n"); fi
        case $word in
            silent) missing=1 ;;
            waiting | stopping)
                missing=1
                answering=${answering:-$n}
                ;;
            *) answering=${answering:-$n} ;;
        esac
        say "node $n  $word  pid $pid  http://127.0.0.1:$((base + n - 1))"
    done
    if [[ -n $answering && -n $bin ]]; then
        say
        "$bin" status --id "$answering"
    fi
    ((missing == 0)) || exit 3
}

case ${1:-} in
    start) start ;;
    stop) stop ;;
    restart)
        stop
        start
        ;;
    rolling) rolling ;;
    status) status ;;
    -h | --help | help) usage ;;
    *)
        usage >&2
        exit 2
        ;;
esac
