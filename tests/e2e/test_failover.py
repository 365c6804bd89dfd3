"""A legacy session goes on under its id when its node (its home) is killed, restarted, drained, frozen or cut off.

Four nodes are behind HAProxy. The clients are the Python SDK 1.30, 2.x in legacy mode, rmcp, and one that never sends `initialize` twice.
"""

import concurrent.futures
import contextlib
import itertools
import json
import os
import subprocess
import sys
import threading
import time
import types

import netns
import pytest
from balancers import HAProxy, PlainNginx
from node import BINARY, ROOT, TIMEOUT, Cluster, Node, call_tool, program, request, wait_for
from raw_clients import ANSWER
from session_clients import BROKEN, NUMBERS, Driver, Failed, Sdk, Strict, new_mark, result_of
from session_upstream import Upstream
from test_forwarding import metric

sys.path.insert(0, str(ROOT / "tests" / "clients"))

import matrix  # noqa: E402

SDKS = ["mcp-1", "mcp-2", "rmcp"]
KINDS = [*SDKS, "strict"]
KILLS, LISTENERS = 5, 100
# Between two calls of one caller. It only limits the load.
PACE_S = 0.05
WITH_PROGRESS = {"_meta": {"progressToken": "mine"}}
# HAProxy checks twice in this time.
SETTINGS = {"ERLMCP_DRAIN_NOTICE_MS": "1000", "ERLMCP_SESSION_SYNC_INTERVAL_MS": "200"}


def write_config(directory, upstream):
    """The upstreams "web" and "kept" are `upstream`; "kept" tells a session when it loses its state there. "own" is a process for each session."""
    own = json.dumps([str(ROOT / "tests/upstream/fake_state.py"), "own"])
    (directory / "cluster.toml").write_text(
        f'[[upstream]]\nname = "web"\nurl = "{upstream.url}"\n'
        f'[[upstream]]\nname = "kept"\nurl = "{upstream.url}"\ninstances = "session"\n'
        f'[[upstream]]\nname = "own"\ncommand = "{sys.executable}"\nargs = {own}\ninstances = "session"\n'
    )
    return directory / "cluster.toml"


class Site(Cluster):
    """Four nodes that are children of this process, with their upstream, HAProxy, and a process for each Python SDK."""

    @classmethod
    @contextlib.contextmanager
    def started(cls, directory, settings):
        with contextlib.ExitStack() as stack:
            upstream = stack.enter_context(Upstream())
            site = cls(directory, config=write_config(directory, upstream), extra_environment={"ERLMCP_CLUSTER_NODES_EXPECTED": "4"} | settings)
            site.upstream, site.drivers = upstream, {}
            site.members = {node: Node(directory, node, site.base, site.config, site.extra_environment) for node in site.ids()}
            for kind, python in (("mcp-1", matrix.environment("mcp-1.30-ws", ["mcp[ws]==1.30.0"])), ("mcp-2", sys.executable)):
                site.drivers[kind] = stack.enter_context(contextlib.closing(Driver(python, ROOT / "tests/clients/driven.py")))
            for node, member in site.members.items():
                member.init()
                member.start()
                stack.callback(site.kill, node)
            site.haproxy = stack.enter_context(HAProxy(site).started())
            site.recover()
            yield site

    def pid(self, node):
        return self.members[node].process.pid

    def kill(self, node):
        self.members[node].process.kill()
        self.members[node].process.wait()

    def recover(self):
        """Starts the nodes that do not run, and waits until the cluster and HAProxy use all of them."""
        for member in self.members.values():
            if member.process.poll() is not None:
                member.start()
        wait_all_up(self)
        wait_for("HAProxy uses all nodes", lambda: self.haproxy.nodes_in_use() == set(self.ids()))


def mcp(cluster, node):
    return f"{cluster.url(node)}/mcp"


def others(cluster, node):
    return [other for other in cluster.ids() if other != node]


def down_nodes(cluster, seen_by):
    members = json.loads(request(f"{cluster.url(seen_by)}/cluster/status")[2])["members"]
    return {member["id"] for member in members if member.get("down")}


def wait_all_up(cluster):
    for node in cluster.ids():
        wait_for(f"node {node} is ready and has a leader", lambda: request(f"{cluster.url(node)}/readyz")[0] == 200 and metric(cluster.url(node), "raft_has_leader"))
        wait_for(f"node {node} knows of no node that is down", lambda: not down_nodes(cluster, node))
    # A node that returns may not know yet that it was down.
    newest = max(metric(cluster.url(node), "raft_applied") for node in cluster.ids())
    wait_for("all nodes have that view", lambda: all(metric(cluster.url(node), "raft_applied") >= newest for node in cluster.ids()))


def wait_copied(cluster, nodes=None):
    wait_for("all changes are copied", lambda: not any(metric(cluster.url(node), "session_copies_pending") for node in nodes or cluster.ids()))


def run(site, *words):
    done = site.cli(*words)
    assert done.returncode == 0, done.stderr
    return done.stdout


class Clients(contextlib.ExitStack):
    """Opens sessions through HAProxy, and closes their clients at the end."""

    def __init__(self, site):
        super().__init__()
        self.site, self.ids = site, {}

    def open(self, kind, home, entry=None, key=None):
        name, haproxy = f"{kind}-{next(NUMBERS)}", self.site.haproxy
        url = f"{haproxy.url}?client={name}&home={home}" + (f"&entry={entry}" if entry else "")
        if kind == "strict":
            client = Strict(url, key=key)
        elif kind == "rmcp":
            client = Sdk(Driver(program("rmcp-client"), url, "legacy"))
        else:
            client = Sdk(self.site.drivers[kind], name)
            client.driver.order(session=name, open=url).result(TIMEOUT)
        self.callback(client.close)
        (self.ids[name],) = wait_for(f"the session of {name}", lambda: haproxy.sessions_of(name))
        assert self.ids[name].startswith(f"{home}."), self.ids[name]
        client.label = f"{name} of node {home}"
        return client

    def assert_same_sessions(self):
        """After status 404, rmcp opens a new session and reports no error."""
        assert {name: self.site.haproxy.sessions_of(name) for name in self.ids} == {name: {first} for name, first in self.ids.items()}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with Site.started(tmp_path_factory.mktemp("cluster"), SETTINGS) as started:
        yield started


@contextlib.contextmanager
def clients_of(site):
    """Leaves the cluster whole for the next test, and asserts that no call has run twice."""
    with Clients(site) as opened:
        try:
            yield opened
        finally:
            site.resume()
            site.recover()
    assert_no_call_ran_twice(site.upstream)


@pytest.fixture
def clients(site):
    with clients_of(site) as opened:
        yield opened


def assert_no_call_ran_twice(upstream):
    assert not [mark for mark, count in upstream.runs().items() if count > 1], "calls ran twice"


def call_at_once(clients):
    """Makes one call in each session. Returns the time at which each got its result."""

    def call(client):
        client.call("web__echo")
        return time.monotonic()

    with concurrent.futures.ThreadPoolExecutor(len(clients)) as pool:
        calls = {client.label: pool.submit(call, client) for client in clients}
    assert not {label: repr(call.exception()) for label, call in calls.items() if call.exception()}
    return [call.result() for call in calls.values()]


def assert_updates_arrive(upstream, uri, clients):
    """Changes `uri` at the upstream "web" until each client is told. It does so twice, because a takeover also causes an update."""
    for _ in range(2):
        before, due = {client: client.updates[f"web+{uri}"] for client in clients}, time.monotonic()

        def all_are_told():
            nonlocal due
            if time.monotonic() >= due:
                upstream.update(uri)
                due = time.monotonic() + 0.5
            if missing := [client for client in clients if client.updates[f"web+{uri}"] == before[client]]:
                raise ValueError(f"{len(missing)} of {len(clients)} clients got none")
            return True

        wait_for(f"an update of {uri}", all_are_told)


def assert_may_have_run(message, reply):
    assert message.get("id") == reply.request["id"] and message.get("error", {}).get("data", {}).get("mayHaveRun") is True, message


def kill_between_calls(site, clients, rounds):
    """Kills the leader in every other round, and else the next node. Returns (whether it led, the longest pause in seconds) of each round."""
    homes = {node: [clients.open(kind, node) for kind in KINDS] for node in site.ids()}
    everyone, pauses, turns = [client for group in homes.values() for client in group], [], itertools.cycle(site.ids())
    call_at_once(everyone)
    for number in range(rounds):
        leader = wait_for("a leader", site.leader)
        home = leader if number % 2 else next(node for node in turns if node != leader)
        killed_at = time.monotonic()
        site.kill(home)
        pauses.append((home == leader, max(call_at_once(homes[home])) - killed_at))
        clients.assert_same_sessions()
        site.recover()
        call_at_once(everyone)
    clients.assert_same_sessions()
    return pauses


def test_the_next_call_succeeds_after_the_home_is_killed_also_if_it_was_the_leader(site, clients):
    kill_between_calls(site, clients, KILLS)


class TestAfterTheHomeIsKilled:
    """One kill for all these claims. The home stays dead meanwhile."""

    HOME, ENTRY = 2, 3

    @pytest.fixture(scope="class")
    def before(self, site):
        with clients_of(site) as clients:
            made = types.SimpleNamespace(clients=clients)
            self.make_state(site, clients, made)
            self.start_calls(site, clients, made)
            made.deleted_status = made.deleted.status_of("DELETE", mcp(site, self.HOME))
            site.kill(self.HOME)
            yield made

    def make_state(self, site, clients, made):
        for name in ("continued", "forgotten", "ended_later", "deleted"):
            setattr(made, name, client := clients.open("strict", self.HOME))
            client.at_upstream = client.call("web__echo")
        made.forgotten.ask("logging/setLevel", level="warning")
        made.continued.subscribe("web+memo://killed")
        made.continued.ask("logging/setLevel", level="error")
        made.kept, made.own = clients.open("strict", self.HOME), clients.open("strict", self.HOME)
        made.kept.at_upstream = made.kept.call("kept__echo")
        made.own.subscribe("own+memo://1")
        made.own.call("own__work")
        made.keyed = clients.open("strict", self.HOME, key=add_key(site, "killed"))

    def start_calls(self, site, clients, made):
        made.sdk_calls = {}
        for kind, entry in itertools.product(SDKS, (self.HOME, self.ENTRY)):
            client = clients.open(kind, self.HOME, entry)
            made.sdk_calls[kind, entry] = client, client.start("web__hold")
            wait_for("the response has begun", client.has_progress)
        made.caller, made.elsewhere = clients.open("strict", self.HOME), clients.open("strict", self.ENTRY)
        through = lambda entry: f"{made.caller.url}&entry={entry}"
        made.streams = {entry: made.caller.start("web__hold", through(entry), **WITH_PROGRESS) for entry in (self.HOME, self.ENTRY)}
        made.passing = made.elsewhere.start("web__hold", through(self.HOME), **WITH_PROGRESS)
        for reply in (*made.streams.values(), made.passing):
            assert next(reply.messages)["method"] == "notifications/progress" and reply.event_id
            reply.first_event_id = reply.event_id
        wait_copied(site)
        made.silent = {entry: made.caller.start("web__hold", through(entry)) for entry in (self.HOME, self.ENTRY)}
        wait_for("the silent calls run", lambda: all(reply.mark in site.upstream.marks for reply in made.silent.values()))

    def test_a_session_that_was_deleted_just_before_stays_unknown(self, site, before):
        assert before.deleted_status == 204
        for node in others(site, self.HOME):
            assert [before.deleted.status_of(method, mcp(site, node)) for method in ("POST", "GET", "DELETE")] == [404, 404, 404]

    def test_a_forwarded_call_ends_with_an_error_that_says_it_may_have_run(self, before):
        for reply in (before.streams[self.ENTRY], before.silent[self.ENTRY]):
            assert_may_have_run(reply.rest()[-1], reply)

    @pytest.mark.parametrize("entry", [HOME, ENTRY], ids=["direct", "forwarded"])
    def test_a_resumed_call_gets_that_error_at_every_node_and_the_client_goes_on(self, site, before, entry):
        reply = before.streams[entry]
        for node in others(site, self.HOME):
            assert_may_have_run(before.caller.get(mcp(site, node), after=reply.first_event_id).rest()[-1], reply)
        before.caller.call("web__echo")

    def test_only_a_call_without_a_first_byte_gets_status_502(self, before):
        reply = before.silent[self.HOME]
        # On a slow machine, its response has become a stream before the kill.
        if reply.status != 502:
            with pytest.raises(BROKEN):
                reply.rest()
            assert_may_have_run(before.caller.get(after=reply.event_id).rest()[-1], reply)

    def test_a_call_that_only_passed_through_that_node_gets_its_result(self, site, before):
        site.upstream.release(before.passing.mark)
        last = before.elsewhere.get(after=before.passing.first_event_id).rest()[-1]
        assert last["id"] == before.passing.request["id"] and "result" in last, last

    @pytest.mark.parametrize("entry", [HOME, ENTRY], ids=["direct", "forwarded"])
    @pytest.mark.parametrize("kind", SDKS)
    def test_an_sdk_reports_that_its_call_may_have_run_and_goes_on(self, before, kind, entry):
        client, call = before.sdk_calls[kind, entry]
        with pytest.raises(Failed, match=r'"mayHaveRun": ?true'):
            call.result(TIMEOUT)
        client.call("web__echo")
        before.clients.assert_same_sessions()

    def test_the_session_at_an_upstream_goes_on_with_its_subscription_and_log_level(self, site, before):
        client = before.continued
        client.listen()
        wait_for("the resource counts as changed", lambda: client.updates["web+memo://killed"])
        assert client.call("web__echo") == client.at_upstream and client.at_upstream not in site.upstream.deleted
        assert_updates_arrive(site.upstream, "memo://killed", [client])
        assert log_levels(client) == ["error"]

    def test_no_loss_is_reported_for_state_that_an_upstream_still_has(self, before):
        assert before.kept.call("kept__echo") == before.kept.at_upstream

    def test_a_session_that_the_upstream_has_forgotten_is_replaced(self, site, before):
        site.upstream.forget(before.forgotten.at_upstream)
        new = before.forgotten.call("web__echo")
        assert new != before.forgotten.at_upstream and site.upstream.sessions[new].level_at_call == "warning"

    def test_a_delete_reaches_the_upstream(self, site, before):
        assert before.ended_later.status_of("DELETE") == 204
        wait_for("the upstream has the DELETE", lambda: before.ended_later.at_upstream in site.upstream.deleted)

    def test_a_session_is_told_once_that_its_process_is_gone(self, before):
        client = before.own
        client.listen()
        with pytest.raises(Failed, match="the state of this session is gone"):
            client.call("own__work")
        assert client.call("own__work") == "worked"
        told = wait_for("the resource counts as changed", lambda: client.updates["own+memo://1"])
        wait_for("the new process has the subscription", lambda: client.call("own__update") and client.updates["own+memo://1"] > told)

    def test_a_new_key_does_not_revive_the_session_of_a_removed_key_of_its_name(self, site, before):
        assert_session_ends_with_its_key(site, before.keyed, "killed", others(site, self.HOME))


def log_levels(client, at=None):
    """The levels of the messages that reach the client when a tool logs at debug and at error."""
    *messages, last = client.start("web__log", at).rest()
    assert "result" in last, last
    return [message["params"]["level"] for message in messages if message["method"] == "notifications/message"]


def add_key(site, name, nodes=None):
    """A new key, which all `nodes` know."""
    nodes = nodes or site.ids()
    key = json.loads(run(site, "key", "add", name, "--json"))["key"]
    for node in nodes:
        wait_for(f"node {node} has the key", lambda: request(mcp(site, node), {}, {"Authorization": f"Bearer {key}", "Content-Type": "application/json"})[0] != 401)
    return key


def assert_session_ends_with_its_key(site, client, name, nodes):
    client.call("web__echo")
    run(site, "key", "remove", name)
    client.headers["Authorization"] = f"Bearer {add_key(site, name, nodes)}"
    assert {client.status_of(method, mcp(site, node)) for node in nodes for method in ("POST", "GET")} == {404}


def test_the_home_does_not_rebuild_the_session_of_a_removed_key_for_a_new_key_of_its_name(site, clients):
    assert_session_ends_with_its_key(site, clients.open("strict", 1, key=add_key(site, "again")), "again", site.ids())


@contextlib.contextmanager
def calling(callers):
    """Runs each function again and again in a thread of its own. Yields the list of failures, and a function that waits for a turn of each."""
    failures, turns, stopped = [], dict.fromkeys(callers, 0), threading.Event()

    def repeat(name):
        while not stopped.wait(PACE_S):
            try:
                callers[name]()
            except Exception as error:
                failures.append(f"{name}: {error!r}")
            turns[name] += 1

    def wait_for_a_turn():
        before = dict(turns)
        wait_for("each caller has called", lambda: all(turns[name] > before[name] for name in callers))

    threads = [threading.Thread(target=repeat, args=(name,), daemon=True) for name in callers]
    for thread in threads:
        thread.start()
    try:
        yield failures, wait_for_a_turn
    finally:
        stopped.set()
        for thread in threads:
            thread.join()


def in_turn(clients):
    turns = itertools.cycle(clients)
    return lambda: next(turns).call("web__echo")


def test_a_rolling_restart_fails_no_call_and_loses_no_subscription_behind_haproxy_and_plain_nginx(site, clients):
    sdks = [clients.open(kind, home) for home, kind in enumerate(SDKS, 1)]
    callers, listeners = {client.label: in_turn([client]) for client in sdks}, []
    with PlainNginx(site).started() as nginx:
        for name, balancer in (("HAProxy", site.haproxy), ("nginx", nginx)):
            group = [clients.enter_context(contextlib.closing(Strict(balancer.url))) for _ in range(LISTENERS // 2)]
            listeners += group
            callers |= {f"sessions behind {name}, part {part}": in_turn(group[part::2]) for part in range(2)}
            callers[f"new sessions behind {name}"] = lambda url=balancer.url: Strict(url).ask("ping")
            callers[f"no session behind {name}"] = lambda url=balancer.url: call_tool(url.removesuffix("/mcp"), "echo", {"text": "x"})
        subscribers = listeners + [client for client in sdks if client.name]
        with concurrent.futures.ThreadPoolExecutor(20) as pool:
            list(pool.map(Strict.listen, listeners))
            list(pool.map(lambda client: client.subscribe("web+memo://rolling"), subscribers))
        assert_updates_arrive(site.upstream, "memo://rolling", subscribers)
        with calling(callers) as (failures, wait_for_a_turn):
            for member in site.members.values():
                assert member.stop() == 0
                wait_for_a_turn()
                site.recover()
            wait_for_a_turn()
        # The cluster has run all the time, so it knows that this session has had no process.
        listeners[0].call("own__work")
        assert not failures, f"{len(failures)} calls failed: {sorted(set(failures))[:20]}"
        assert_updates_arrive(site.upstream, "memo://rolling", subscribers)
        assert not [fault for client in listeners for fault in client.stream_faults], "GET streams were refused or cut"
        for client in listeners:
            client.close()
    clients.assert_same_sessions()


def test_sessions_go_on_after_all_nodes_are_killed_and_started_again(site, clients):
    everyone = [clients.open(kind, home) for home, kind in enumerate(KINDS, 1)]
    call_at_once(everyone)
    tools = ["own__work", "kept__echo"]
    for tool in tools:
        everyone[-1].call(tool)
    for node in site.ids():
        site.kill(node)
    site.recover()
    call_at_once(everyone)
    for tool in tools:
        with pytest.raises(Failed, match="the state of this session is gone"):
            everyone[-1].call(tool)
        everyone[-1].call(tool)
    clients.assert_same_sessions()


def assert_changes_hold(cluster, upstream, home, away):
    """Changes sessions of `home` at another node during the block `away`, and looks at them at every node afterwards."""
    entry = mcp(cluster, others(cluster, home)[0])
    changed, deleted, caller = (Strict(entry, at=mcp(cluster, home)) for _ in range(3))
    old, new = f"memo://{new_mark()}", f"memo://{new_mark()}"
    changed.ask("logging/setLevel", level="debug")
    changed.subscribe(f"web+{old}")
    assert log_levels(changed) == ["debug", "error"]
    running = caller.start("web__hold", **WITH_PROGRESS)
    next(running.messages)
    wait_copied(cluster)
    with away():
        early = caller.start("web__echo")
        for node in others(cluster, home):
            wait_for(f"node {node} knows that the home is down", lambda: home in down_nodes(cluster, node))
        caller.call("web__echo")
        changed.ask("logging/setLevel", level="error")
        changed.subscribe(f"web+{new}")
        changed.ask("resources/unsubscribe", uri=f"web+{old}")
        assert deleted.status_of("DELETE") == 204
    upstream.release(running.mark)
    wait_all_up(cluster)
    for node in [home, *others(cluster, home)]:
        assert log_levels(changed, mcp(cluster, node)) == ["error"], f"at node {node}"
        assert deleted.status_of("POST", mcp(cluster, node)) == 404, f"at node {node}"
    with contextlib.closing(changed):
        changed.listen()
        assert_updates_arrive(upstream, new, [changed])
        upstream.update(old)
        assert_updates_arrive(upstream, new, [changed])
        assert not changed.updates[f"web+{old}"]
    for reply in (running, early):
        if "result" not in (last := reply.rest()[-1]):
            assert last["id"] == reply.request["id"] and upstream.runs()[reply.mark] <= last["error"]["data"]["mayHaveRun"], last
    assert_no_call_ran_twice(upstream)


def freeze_the_home(site, seconds=0):
    """The home is frozen until another node has served its sessions, and at least for `seconds`."""

    @contextlib.contextmanager
    def frozen():
        site.pause(1)
        end = time.monotonic() + seconds
        yield
        time.sleep(max(0, end - time.monotonic()))
        site.resume()

    assert_changes_hold(site, site.upstream, 1, frozen)


def test_changes_hold_and_no_call_runs_twice_when_a_frozen_home_returns(site, clients):
    freeze_the_home(site)


def test_a_drained_node_hands_over_its_sessions_and_finishes_its_calls(site, clients):
    home, urls = 4, [mcp(site, node) for node in site.ids()]
    client, quiet = clients.open("strict", home), clients.open("strict", home)
    at_upstream = quiet.call("web__echo")
    quiet.subscribe("web+memo://drained")
    streams = [listener.get(url) for listener, url in ((client, mcp(site, home)), (quiet, mcp(site, 1)))]
    assert [stream.status for stream in streams] == [200, 200]
    asking = [(reply := client.start("web__ask"), next(reply.messages)) for _ in urls]
    holding = [(reply := client.start("web__hold", **WITH_PROGRESS), next(reply.messages)) for _ in urls]
    drain = subprocess.Popen([BINARY, "drain", "--id", str(home), "--wait"], env=site.environment(), cwd=site.directory, stdout=subprocess.DEVNULL)
    try:
        wait_for("the node is drained", lambda: drain.poll() is not None or request(f"{site.url(home)}/readyz")[0] != 200)
        assert drain.poll() is None, "drain --wait has returned while calls run"
        for stream in streams:
            stream.rest()
            assert stream.retry_ms is not None and stream.retry_ms < 1000, stream.retry_ms
        assert {quiet.call("web__echo", url) for url in urls} == {at_upstream}
        quiet.listen()
        assert_updates_arrive(site.upstream, "memo://drained", [quiet])
        # Another node serves the session from here on.
        client.call("web__echo")
        for url, (reply, _) in zip(urls, holding):
            client.tell(url, method="notifications/cancelled", params={"requestId": reply.request["id"]})
            wait_for("the upstream has the cancellation", lambda: reply.mark in site.upstream.cancelled)
            reply.rest()
        for url, (reply, asked) in zip(urls, asking):
            assert drain.poll() is None, "drain --wait has returned while calls run"
            client.tell(url, id=asked["id"], result=ANSWER)
            result_of(reply)
        assert drain.wait(TIMEOUT) == 0
        assert quiet.call("web__echo") == at_upstream and at_upstream not in site.upstream.deleted
    finally:
        drain.kill()
        drain.wait()
        run(site, "undrain", "--id", str(home))


def test_changes_hold_and_no_call_runs_twice_when_a_home_that_was_cut_off_returns(root, tmp_path):
    cluster, home = netns.Apart(tmp_path), 1

    @contextlib.contextmanager
    def cut_off():
        cluster.cut_off(home)
        yield
        # Without a majority, a node still serves its own sessions.
        alone.ask("logging/setLevel", level="error")
        cluster.heal(home)

    with contextlib.ExitStack() as stack:
        stack.callback(cluster.end)
        cluster.lay()
        for node in cluster.ids():
            netns.ip("route", "add", "default", "via", f"{netns.CLIENTS}.{node}.1", namespace=cluster.namespace(node))
        upstream = stack.enter_context(Upstream(f"{netns.CLIENTS}.1.1"))
        cluster.extra_environment = SETTINGS | {"ERLMCP_CONFIG": str(write_config(tmp_path, upstream)), "NO_PROXY": "*", "no_proxy": "*"}
        cluster.start()
        wait_all_up(cluster)
        alone = Strict(mcp(cluster, home))
        assert_changes_hold(cluster, upstream, home, cut_off)
        assert [log_levels(alone, mcp(cluster, node)) for node in cluster.ids()] == 4 * [["error"]]


def test_a_session_ends_at_its_maximum_age_however_much_it_is_used(new_node):
    node = new_node(config=os.devnull, extra_environment={"ERLMCP_SESSION_MAX_AGE_S": "2"})
    node.init()
    node.start().wait_ready()
    began, client = time.monotonic(), Strict(f"{node.url}/mcp")
    wait_for("the session ends", lambda: client.status_of("POST") == 404)
    assert time.monotonic() - began >= 2
    assert [client.status_of(method) for method in ("POST", "GET", "DELETE")] == [404, 404, 404]
