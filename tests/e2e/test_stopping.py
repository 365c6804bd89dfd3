"""SIGTERM: first the node is not ready, then its clients leave, then its upstreams end. Health checks are answered until the end."""

import http.client
import itertools
import json
import signal
import sys
import threading
import time
from pathlib import Path

from node import TIMEOUT, is_zombie, request, tool_request, wait_for

FAKE = Path(__file__).parents[1] / "upstream" / "fake_stdio.py"
NOTICE_S = 1.0


class Prober(threading.Thread):
    """Asks the paths again and again until one gets no response. Then it notes the time, and which of `pids` still run."""

    def __init__(self, url, paths, pids):
        super().__init__(daemon=True)
        self.url, self.paths, self.pids = url, paths, pids
        self.answers, self.failed_at, self.running = [], None, None

    def run(self):
        for path in itertools.cycle(self.paths):
            begun = time.monotonic()
            try:
                self.answers.append((begun, path, request(f"{self.url}{path}")[0]))
            except (OSError, http.client.HTTPException):
                self.failed_at, self.running = begun, [pid for pid in self.pids if not is_zombie(pid)]
                return
            time.sleep(0.005)


def config_of_nine_upstreams(tmp_path):
    config = tmp_path / "cluster.toml"
    parts = []
    for n in range(1, 10):
        # Every third must be killed, which takes its steps.
        args = [str(FAKE)] + (["--stay"] if n % 3 == 0 else [])
        parts.append(f'[[upstream]]\nname = "up{n}"\ncommand = "{sys.executable}"\nargs = {json.dumps(args)}\n')
    config.write_text("\n".join(parts))
    return config


def test_probes_are_answered_until_clients_and_upstreams_have_ended(new_node, tmp_path, measured):
    drain = {"ERLMCP_DRAIN_NOTICE_MS": str(int(NOTICE_S * 1000)), "ERLMCP_DRAIN_TIMEOUT_MS": "3600000"}
    node = new_node(config=config_of_nine_upstreams(tmp_path), extra_environment=drain)
    node.init()
    node.start().wait_ready()
    status = lambda: json.loads(request(f"{node.url}/cluster/status")[2])
    wait_for("nine upstreams", lambda: [one["state"] for one in status()["upstreams"]] == ["ready"] * 9)
    pids = [pid for one in status()["upstreams"] for pid in one["pids"]]
    # The node cannot end while this call runs.
    caller = http.client.HTTPConnection("localhost", node.base)
    caller.request("POST", "/mcp", *tool_request("up1__hang", {}))
    wait_for("the call runs", lambda: status()["serving"]["calls"] == 1)
    prober = Prober(node.url, ["/livez", "/readyz", "/readyz?drain=404", "/cluster/status"], pids)
    prober.start()

    stopped = time.monotonic()
    node.process.send_signal(signal.SIGTERM)
    wait_for("unready", lambda: request(f"{node.url}/readyz")[0] == 503, every=0.001)
    unready = time.monotonic()
    body, headers = tool_request("cluster_members", {})
    refused = wait_for("refused", lambda: (answer := request(f"{node.url}/mcp", body.encode(), headers))[0] != 200 and answer)
    assert time.monotonic() - stopped >= NOTICE_S, "a call was refused while load balancers may still send some"
    assert refused[0] == 503 and refused[1]["Retry-After"] and refused[1]["Connection"] == "close", refused
    assert json.loads(refused[2])["error"]["code"] == 50304, refused
    wait_for("each probe once more", lambda: sum(begun > unready for begun, *_ in prober.answers) > len(prober.paths))

    caller.close()
    wait_for("the node ends", lambda: node.process.poll() is not None, every=0.005)
    ended = time.monotonic()
    prober.join(TIMEOUT)
    assert node.process.returncode == 0, node.log_text()
    assert prober.running == [], "a probe was not answered while the node still ended its upstreams"
    measured["unanswered_s"] = ended - prober.failed_at
    after = {path: {code for begun, own, code in prober.answers if own == path and begun > unready} for path in prober.paths}
    assert after == {"/livez": {200}, "/readyz": {503}, "/readyz?drain=404": {404}, "/cluster/status": {200}}, after


def test_a_second_signal_ends_a_notice_of_ten_minutes(new_node):
    node = new_node(extra_environment={"ERLMCP_DRAIN_NOTICE_MS": "600000"})
    node.init()
    node.start().wait_ready()
    node.process.send_signal(signal.SIGTERM)
    wait_for("unready", lambda: b"stopping" in request(f"{node.url}/readyz")[2])
    node.process.send_signal(signal.SIGTERM)
    assert node.process.wait(TIMEOUT) == 0


def initialize(node):
    params = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "t", "version": "1"}}
    body = {"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": params}
    return request(f"{node.url}/mcp", body, {"Content-Type": "application/json", "Accept": "application/json, text/event-stream"})


def test_a_drained_node_refuses_new_clients_until_it_is_undrained(new_node):
    node = new_node()
    node.init()
    node.start().wait_ready()
    assert request(f"{node.url}/readyz?drain=404")[0] == 200
    session = initialize(node)[1]["Mcp-Session-Id"]
    said = node.run("drain", "--id", "1")
    assert said.returncode == 0 and "drain --id 1 --wait" in said.stdout, said
    wait_for("drained", lambda: request(f"{node.url}/readyz")[0] == 503)
    assert [request(f"{node.url}{path}")[0] for path in ("/readyz?drain=404", "/health?x=1&drain=404")] == [404, 404]
    assert request(f"{node.url}/readyz?drain=40")[0] == 503
    wait_for("refused", lambda: initialize(node)[0] == 503)
    refused = initialize(node)
    assert json.loads(refused[2])["error"]["code"] == 50305 and refused[1]["Retry-After"], refused
    headers = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream", "Mcp-Session-Id": session}
    assert request(f"{node.url}/mcp", {"jsonrpc": "2.0", "id": 2, "method": "tools/list"}, headers)[0] == 200
    assert "1 session, 0 calls in flight" in node.run("status", "--id", "1").stdout
    assert request(f"{node.url}/mcp", None, headers, method="DELETE")[0] == 204
    assert "0 sessions, 0 calls in flight" in node.run("status", "--id", "1").stdout
    # It stays drained when it comes back.
    node.stop()
    node.start()
    wait_for("back", lambda: json.loads(request(f"{node.url}/cluster/status")[2])["leader"] == 1)
    assert initialize(node)[0] == 503
    assert node.run("undrain", "--id", "1").returncode == 0
    wait_for("in service", lambda: initialize(node)[0] == 200)
    assert request(f"{node.url}/readyz?drain=404")[0] == 200
    assert "draining: refusing new clients" in node.log_text() and "back in service" in node.log_text()
