# shellcheck shell=bash
# Functions of the scripts that load a cluster on this machine. Source them with root set to the project.

say() { printf '%s\n' "$*"; }
die() {
    printf '%s: %s\n' "$(basename "$0" .sh)" "$1" >&2
    exit "${2:-3}"
}

# Runs the script again in a network of its own, so that other programs neither disturb it nor are disturbed.
# Without root it does nothing.
own_network() {
    if [[ -n ${LOAD_OWN_NETWORK:-} ]]; then
        ip link set lo up
    elif unshare --net true 2>/dev/null; then
        # The build may have to download crates.
        find_programs
        export ERLMCP_BIN
        LOAD_OWN_NETWORK=yes exec unshare --net "$0" "$@"
    else
        say "not root, so it uses the network of this machine"
    fi
}

# Finds out how many nodes hold $1 clients, and whether the memory is enough with $2 KB for each.
plan_nodes() {
    local connections=$1 kb=$2 files needed available
    files=$(ulimit -Hn)
    [[ $files != unlimited ]] || files=1000000
    per_node=$((files - 600 < 25000 ? files - 600 : 25000))
    ((per_node > 0)) || die "a process may have only $files open files (ulimit -Hn)"
    nodes=${ERLMCP_NODES:-$(((connections + per_node - 1) / per_node))}
    [[ -n ${ERLMCP_NODES:-} ]] || ((nodes >= 4)) || nodes=4
    ((nodes * per_node >= connections)) || die "$nodes nodes with $files open files each cannot hold $connections clients"
    needed=$((connections * kb / 1024 + nodes * 100))
    available=$(($(sed -n 's/^MemAvailable: *\([0-9]*\) kB/\1/p' /proc/meminfo) / 1024))
    ((available > needed)) || die "$connections clients need $needed MB of memory, and $available MB are free"
}

# Builds node and generator unless ERLMCP_BIN names them.
find_programs() {
    command -v curl >/dev/null || die "curl is missing: install the package curl"
    command -v ss >/dev/null || die "ss is missing: install the package iproute2"
    [[ -n ${ERLMCP_BIN:-} ]] || ERLMCP_BIN=$("${root:?}/scripts/build.sh" erlmcp-node erlmcp-load)/erlmcp-node || exit 3
}

# Finds the programs, and prepares a directory, ports and threads.
prepare() {
    cd "${root:?}" || exit
    find_programs
    load=$(dirname "$(readlink -f "$ERLMCP_BIN")")/erlmcp-load
    [[ -x $load ]] || die "$load is missing; build it with: scripts/build.sh erlmcp-load"
    directory=$(mktemp -d)
    base=${ERLMCP_PORT_BASE:-8080}
    # The servers share the CPUs.
    threads=$(($(nproc) / nodes))
    ((threads > 0)) || threads=1
    servers=() floors=() has_cluster=""
}

# Starts $nodes nodes that admit $1 connections together. $servers has their processes.
start_cluster() {
    local n pid
    export ERLMCP_BIN ERLMCP_NODES=$nodes ERLMCP_PORT_BASE=$base ERLMCP_RUNTIME_WORKER_THREADS=$threads
    export ERLMCP_DATA_DIR=$directory/data ERLMCP_LOG_DIR=$directory/logs
    export ERLMCP_CONFIG=$root/config/bench.toml ERLMCP_CONNECTIONS_GLOBAL=$1
    has_cluster=yes
    scripts/start-cluster.sh start >"$directory/start.log" || {
        cat "$directory/start.log" >&2
        die "the cluster did not start"
    }
    for n in $(seq 1 "$nodes"); do
        read -r pid _ <"$directory/logs/node$n.pid"
        servers+=("$pid")
    done
}

# Settings that differ from the defaults.
settings() { "$ERLMCP_BIN" config show | awk 'NR > 1 && $NF !~ /default$/ { print $1 " = " $2 }'; }

# Starts as many of the baseline servers as there are nodes, for the transport $1 (tcp or http). $floors has
# their processes, and $floor_targets their addresses.
start_floors() {
    local n address transport=${1:-tcp}
    floor_targets=()
    for n in $(seq 1 "$nodes"); do
        TOKIO_WORKER_THREADS=$threads "$load" floor "$transport" --listen 127.0.0.1:0 2>"$directory/floor$n" &
        floors+=("$!")
        until address=$(grep -oE '[0-9.]+:[0-9]+' "$directory/floor$n"); do sleep 0.01; done
        floor_targets+=("$transport://$address")
    done
}

# Stops all that was started, and removes the directory.
stop_all() {
    if ((${#floors[@]})); then kill "${floors[@]}" 2>/dev/null || true; fi
    if [[ -n $has_cluster ]]; then scripts/start-cluster.sh stop >/dev/null || true; fi
    wait
    rm -rf "$directory"
}
