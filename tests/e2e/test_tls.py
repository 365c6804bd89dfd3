"""With a certificate, every port for clients and operators speaks TLS, and nothing else."""

import asyncio
import contextlib
import datetime
import http.client
import json
import os
import socket
import ssl
import subprocess
import time

import pytest
import trustme
from crowd import TCP_OFFSET
from mcp import Client, ClientSession
from mcp.client.sse import sse_client
from node import BINARY, MODERN_META, TIMEOUT, Node, request, tool_request, wait_for
from websockets.sync.client import connect

ADMIN_OFFSET = 1221
CA = trustme.CA()
TRUST = ssl.create_default_context(cadata=CA.cert_pem.bytes().decode())
PROXY = "127.0.0.9"
PROXY_HEADER = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c" + bytes([203, 0, 113, 7, 127, 0, 0, 1, 0, 1, 0, 1])
# The beginning of a handshake.
STALLED = b"\x16\x03\x01"
LARGE = "x" * 100_000


def issue(folder, days=90):
    """Writes cert.pem and key.pem to `folder`. Returns the end of the certificate in seconds since 1970."""
    end = int(time.time()) + days * 86_400
    leaf = CA.issue_cert("localhost", "127.0.0.1", not_after=datetime.datetime.fromtimestamp(end, datetime.timezone.utc))
    folder.mkdir(exist_ok=True)
    leaf.cert_chain_pems[0].write_to_path(folder / "cert.pem")
    leaf.private_key_pem.write_to_path(folder / "key.pem")
    return end


def with_tls(node, **settings):
    """Gives `node` a certificate in the folder `first`, behind the symbolic link `tls`."""
    node.end = issue(node.directory / "first")
    (node.directory / "tls").symlink_to("first")
    CA.cert_pem.write_to_path(node.directory / "ca.pem")
    files = {"ERLMCP_TLS_CERT_FILE": "tls/cert.pem", "ERLMCP_TLS_KEY_FILE": "tls/key.pem", "SSL_CERT_FILE": str(node.directory / "ca.pem")}
    node.extra_environment |= files | {f"ERLMCP_{key.upper()}": str(value) for key, value in settings.items()}
    node.url = node.url.replace("http:", "https:")
    return node


def started(node):
    node.init()
    node.start()
    wait_for("the node is ready", lambda: node.run("healthcheck").returncode == 0)
    return node


def plain(port, source="127.0.0.1"):
    return socket.create_connection(("127.0.0.1", port), TIMEOUT, (source, 0))


def secure(tcp):
    """An end without close_notify is an error."""
    return TRUST.wrap_socket(tcp, server_hostname="localhost", suppress_ragged_eofs=False)


def https(port):
    return contextlib.closing(http.client.HTTPSConnection("localhost", port, context=TRUST, timeout=TIMEOUT))


def get(port, path):
    with https(port) as client:
        client.request("GET", path)
        response = client.getresponse()
        return response.status, response.read().decode()


def echo(text):
    params = {"name": "echo", "arguments": {"text": text}, "_meta": MODERN_META}
    return json.dumps({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params})


def echoed(response):
    return json.loads(response)["result"]["content"][0]["text"]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Its kernel buffers are smaller than a TLS record, so the end of a large response waits inside the node."""
    node = with_tls(
        Node(tmp_path_factory.mktemp("node")),
        connections_socket_buffer_bytes=4096,
        http_trusted_proxies=PROXY,
        http_first_message_timeout_ms=600_000,
        http_sse_keepalive_ms=600_000,
        tls_handshake_timeout_ms=2_000,
    )
    try:
        yield started(node)
    finally:
        assert node.stop() == 0


def test_the_python_client_is_served_over_https_and_sse(node, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(node.directory / "ca.pem"))

    async def story():
        async with Client(f"{node.url}/mcp") as client:
            assert (await client.call_tool("echo", {"text": LARGE})).content[0].text == LARGE
        async with sse_client(f"{node.url}/mcp/sse") as (read, write), ClientSession(read, write) as session:
            await session.initialize()
            assert (await session.call_tool("echo", {"text": LARGE})).content[0].text == LARGE

    asyncio.run(asyncio.wait_for(story(), TIMEOUT))


def test_a_websocket_is_served(node):
    with connect(f"wss://localhost:{node.base}/mcp/ws", ssl=TRUST) as client:
        client.send(echo(LARGE))
        assert echoed(client.recv(TIMEOUT)) == LARGE


def test_a_slow_reader_gets_the_end_of_a_large_line(node):
    tcp = socket.socket()
    tcp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2048)
    tcp.settimeout(TIMEOUT)
    tcp.connect(("127.0.0.1", node.base + TCP_OFFSET))
    with secure(tcp) as client, client.makefile("rb") as lines:
        # The last record is full, so the kernel cannot take it at once.
        client.sendall(f"{echo('')}\n".encode())
        text = "x" * (2 * 16_384 - len(lines.readline()))
        client.sendall(f"{echo(text)}\n".encode())
        assert echoed(lines.readline()) == text


def test_a_request_that_arrives_with_the_end_of_the_handshake_is_served(node):
    received, unsent = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = TRUST.wrap_bio(received, unsent, server_hostname="localhost")

    def complete(step):
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                return step()
            tcp.sendall(unsent.read())
            assert received.write(tcp.recv(65_536))

    with plain(node.base + TCP_OFFSET) as tcp:
        complete(client.do_handshake)
        client.write(f"{echo('early')}\n".encode())
        assert echoed(complete(lambda: client.read(65_536))) == "early"


def test_the_header_of_a_proxy_comes_before_the_handshake(node):
    tcp = plain(node.base + TCP_OFFSET, PROXY)
    tcp.sendall(PROXY_HEADER)
    with secure(tcp) as client:
        client.sendall(f"{echo('hello')}\n".encode())
        assert echoed(client.recv(65_536)) == "hello"


def test_plain_text_gets_one_sentence_and_no_result(node):
    body, headers = tool_request("echo", {"text": "hello"})
    for port in (node.base, node.base + ADMIN_OFFSET):
        status, _, text = request(f"http://localhost:{port}/mcp", body.encode(), headers)
        assert (status, text) == (400, b"This port uses TLS: connect with https:// or wss://.\n")
    with plain(node.base + TCP_OFFSET) as client:
        client.sendall(f"{echo('hello')}\n".encode())
        assert [json.loads(line)["error"]["message"] for line in client.makefile()] == ["This port uses TLS: connect with TLS."]


def test_stalled_handshakes_end_and_a_parked_connection_is_used_again(node):
    body, headers = tool_request("echo", {"text": "hello"})
    with contextlib.ExitStack() as stack:
        stalled = [stack.enter_context(plain(node.base, "127.0.0.2")) for _ in range(100)]
        for one in stalled:
            one.sendall(STALLED)
        client = stack.enter_context(https(node.base))
        client.request("POST", "/mcp", body, headers)
        assert echoed(client.getresponse().read()) == "hello"
        first = client.sock
        # This takes longer than the second after which a connection is parked.
        assert {one.recv(1) for one in stalled} == {b""}
        client.request("POST", "/mcp", body, headers)
        assert echoed(client.getresponse().read()) == "hello" and client.sock is first


def test_operators_see_when_the_certificate_ends(node):
    status = json.loads(node.run("status", "--json", "--url", f"https://localhost:{node.base + ADMIN_OFFSET}").stdout)
    assert status["certificate"]["ends_at_unix_ms"] == node.end * 1000 and "certificate" not in str(status.get("warnings"))
    assert "expires in 89 d" in node.run("status").stdout
    assert f"\nerlmcp_tls_certificate_expiry_timestamp_seconds {node.end}" in get(node.base + ADMIN_OFFSET, "/metrics")[1]
    assert node.run("quota", "set", "--connections", "7777", "--url", node.url).returncode == 0


def test_the_load_generator_speaks_tls_on_every_transport(node):
    targets = [f"{scheme}://localhost:{node.base}" for scheme in ("https", "wss", "sses")] + [f"tls://127.0.0.1:{node.base + TCP_OFFSET}"]
    words = [BINARY.parent / "erlmcp-load", "ramp", "--json", "--connections", "8", *targets]
    done = subprocess.run(words, env=node.environment(), capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 0 and json.loads(done.stdout)["open"] == 8, done


def test_new_files_take_effect_and_bad_ones_keep_the_old_certificate(new_node, tmp_path):
    node = started(with_tls(new_node()))

    def served():
        with secure(plain(node.base)) as client:
            return ssl.cert_time_to_seconds(client.getpeercert()["notAfter"])

    def link(folder):
        (tmp_path / "next").symlink_to(folder)
        os.replace(tmp_path / "next", tmp_path / "tls")

    def errors():
        return [line for line in node.log_text().splitlines() if "keeping the old TLS certificate" in line]

    with https(node.base) as old:
        old.request("GET", "/livez")
        old.getresponse().read()
        second, third = issue(tmp_path / "second", days=60), issue(tmp_path / "third", days=3)
        link("second")
        wait_for("the second certificate is served", lambda: served() == second)

        os.replace(tmp_path / "third" / "cert.pem", tmp_path / "second" / "cert.pem")
        assert "tls/key.pem: it is not the key of the first certificate in tls/cert.pem" in wait_for("an error", errors)[0]
        assert served() == second
        os.replace(tmp_path / "third" / "key.pem", tmp_path / "second" / "key.pem")
        wait_for("the third certificate is served", lambda: served() == third)
        wait_for("a warning", lambda: "the TLS certificate of node 1 expires in 2 d" in node.run("status").stdout)

        issue(tmp_path / "expired", days=-1)
        link("expired")
        wait_for("the expired certificate is read", lambda: len(errors()) > 1 or node.log_text().count("loaded a new") > 2)
        assert served() == third and len(errors()) == 2 and "expired on" in errors()[1]
        findings = json.loads(node.run("doctor", "--json").stdout)["findings"]
        assert [(one["verdict"], one["value"][:10]) for one in findings if one["name"] == "certificate"] == [("fail", "expired on")]

        old.request("GET", "/livez")
        assert old.getresponse().read()


def test_a_node_does_not_start_with_files_that_it_cannot_use(new_node, tmp_path):
    node = with_tls(new_node())
    node.init()
    issue(tmp_path / "other")
    good = node.extra_environment
    for change, wanted in [
        ({"ERLMCP_TLS_KEY_FILE": "other/key.pem"}, "tls.key_file: cannot use other/key.pem: it is not the key"),
        ({"ERLMCP_TLS_KEY_FILE": "missing.pem"}, "tls.key_file: cannot use missing.pem: No such file"),
        ({"ERLMCP_TLS_CERT_FILE": "tls/key.pem"}, "tls.cert_file: cannot use tls/key.pem: it has no certificate"),
        ({"ERLMCP_TLS_CERT_FILE": None}, "together with tls.cert_file"),
    ]:
        node.extra_environment = {key: value for key, value in (good | change).items() if value}
        done = node.run("start", "--id", "1")
        assert done.returncode != 0 and wanted in done.stderr, done


def test_a_full_node_evicts_a_handshake_refuses_by_tls_and_serves_probes(new_node):
    settings = {"connections_evict_idle_ms": 100, "tls_handshake_timeout_ms": 600_000, "http_first_message_timeout_ms": 600_000}
    node = started(with_tls(new_node(), connections_per_node=1, http_trusted_proxies=PROXY, **settings))

    def held():
        return json.loads(node.run("status", "--json").stdout)["connections"]["here"]

    def stream():
        client = secure(plain(node.base))
        client.sendall(b"GET /mcp/sse HTTP/1.1\r\nHost: localhost\r\n\r\n")
        return client if client.recv(65_536).startswith(b"HTTP/1.1 200") else client.close()

    wait_for("no connection is open", lambda: held() == 0)
    with plain(node.base) as stalled:
        stalled.sendall(STALLED)
        wait_for("the handshake is counted", held)
        holder = wait_for("a client evicts the handshake", stream)
        assert stalled.recv(1) == b""
    with holder:
        assert [get(node.base, path)[0] for path in ("/mcp", "/livez", "/cluster/status")] == [503, 200, 200]
        assert get(node.base + ADMIN_OFFSET, "/livez")[0] == 200
        for source, header in [("127.0.0.1", b""), (PROXY, PROXY_HEADER)]:
            tcp = plain(node.base + TCP_OFFSET, source)
            tcp.sendall(header)
            with secure(tcp) as client:
                assert "retryAfterMs" in json.loads(client.makefile().read())["error"]["data"]
        assert node.stop() == 0
        assert holder.makefile("rb").read().endswith(b"0\r\n\r\n"), "the stream ends, and close_notify follows"
