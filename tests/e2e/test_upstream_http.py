"""Toward an upstream by URL the node is an ordinary HTTP client: redirects, headers, credentials and connections."""

import base64
import contextlib
import time

import pytest
import raw_clients
from node import request as http_request
from node import wait_for
from raw_clients import LEGACY, MODERN
from scripted_upstream import ERAS, Upstream, gateway_of, refusal_of, text
from session_clients import new_mark

REVISIONS = {"legacy": LEGACY, "modern": MODERN}
# Name: the Location for /app/v1/mcp, and the path to which it leads.
LOCATIONS = {
    "sibling": ("next", "/app/v1/next"),
    "parent": ("../v2/./mcp", "/app/v2/mcp"),
    "query": ("?v=2", "/app/v1/mcp?v=2"),
    "slash": ("mcp/", "/app/v1/mcp/"),
    "authority": ("//{host}/other", "/other"),
    "fragment": ("HTTP://{host}/other#part", "/other"),
}
# Name: the address in the first event of /app/sse, and the path to which it leads.
ENDPOINTS = {
    "sse-sibling": ("message", "/app/message"),
    "sse-query": ("", "/app/sse"),
    "sse-parent": ("../message", "/message"),
    "sse-above-root": ("../../a/./message", "/a/message"),
    "sse-authority": ("//{host}/message", "/message"),
}
# Name: the credentials in the URL, and what they mean.
USERS = {
    "basic": ("robot:open%40sesame@", "robot:open@sesame"),
    "basic-utf8": ("r%C3%B6bot:a%3Ab+c@", "r\u00f6bot:a:b+c"),
    "basic-name": ("token@", "token:"),
    "basic-password": (":open-sesame@", ":open-sesame"),
}
KEEP_ALIVES = {"brief": "timeout=2", "brief-max": "max=100, timeout=2", "brief-one": "Timeout=1"}
TRACE = {"traceparent": f"00-{'4b' * 16}-{'0f' * 8}-01", "tracestate": "vendor=a,other=b", "baggage": "user=ada,plan=pro"}
FORWARDS = 'forward_headers = ["X-Tenant", "accept-language"]'


def moves(old, location, status=307):
    """A script that redirects one path."""
    return lambda request: request.path == old and request.redirect(status, location.format(host=request.headers["Host"]))


def hops(count):
    """A script that redirects /mcp to /mcp/x, and so on."""
    return lambda request: request.path.count("/x") < count and request.redirect(307, f"{request.path}/x")


def firewall(request):
    if not request.headers["User-Agent"]:
        request.reply(403, b"blocked")


def old_transport(name, endpoint, **words):
    upstream = Upstream(name, "2024-11-05", "sse", path="/app/sse", **words)
    upstream.endpoint = endpoint.format(host=f"127.0.0.1:{upstream.port}")
    return upstream


def keeps_alive(value):
    return lambda request: request.response_headers.update({"Keep-Alive": value})


@pytest.fixture(scope="module")
def stranger():
    """A server of another origin, which is no upstream."""
    with contextlib.closing(Upstream("stranger")) as server:
        yield server


@pytest.fixture(scope="module")
def gateway(tmp_path_factory, stranger):
    upstreams = [
        *(Upstream(f"{name}-{era}", revision) for name in ("paused", "moved", "closing") for era, revision in REVISIONS.items()),
        *(Upstream(name, path="/app/v1/mcp", script=moves("/app/v1/mcp", location)) for name, (location, _) in LOCATIONS.items()),
        *(old_transport(name, endpoint) for name, (endpoint, _) in ENDPOINTS.items()),
        old_transport("sse-moved", "message", script=moves("/app/sse", "/new/sse", 302)),
        old_transport("sse-foreign", f"//127.0.0.1:{stranger.port}/message"),
        Upstream("see-other"),
        Upstream("five-hops", script=hops(5)),
        Upstream("six-hops", script=hops(6)),
        Upstream("circle", script=moves("/mcp", "/mcp")),
        Upstream("foreign", script=moves("/mcp", stranger.url)),
        Upstream("guarded-legacy", script=firewall),
        Upstream("guarded-modern", MODERN, script=firewall),
        old_transport("guarded-sse", "/message", script=firewall),
        Upstream("own-headers", userinfo="robot:unused@", settings='headers = { user-agent = "ours/1", authorization = "Bearer ours" }'),
        *(Upstream(name, userinfo=userinfo) for name, (userinfo, _) in USERS.items()),
        Upstream("locked", userinfo="robot:wrong%40sesame@", script=lambda request: request.reply(401, request.headers.get("Authorization", "").encode())),
        *(Upstream(name, script=keeps_alive(value)) for name, value in (KEEP_ALIVES | {"patient": "timeout=30"}).items()),
        *(Upstream(f"tenants-{era}", revision, settings=FORWARDS) for era, revision in REVISIONS.items()),
        *(Upstream(f"plain-{era}", revision) for era, revision in REVISIONS.items()),
        *(Upstream(f"program-{era}", revision, "stdio") for era, revision in REVISIONS.items()),
        Upstream("pooled"),
        Upstream("by-tenant", settings=FORWARDS),
        Upstream("one-time", script=lambda request: request.path == "/mcp" and request.redirect(307, f"/mcp?key={new_mark()}")),
    ]
    with gateway_of(tmp_path_factory.mktemp("http"), upstreams, ERLMCP_HTTP_TRUSTED_PROXIES="127.0.0.2") as running:
        yield running


def arrival(gateway, client, name):
    """One call, as the upstream got it in the end."""
    client.call(name, mark=(mark := new_mark()))
    return gateway[name].got(mark=mark)[-1]


@pytest.mark.parametrize("era", REVISIONS)
@pytest.mark.parametrize(("redirect", "status", "page"), [(307, 503, b"back soon"), (307, 200, b"back soon"), (308, 200, b'{"login":true}'), (307, 202, b"")])
def test_the_first_call_after_a_maintenance_page_is_served(gateway, era, redirect, status, page):
    upstream, client = gateway[f"paused-{era}"], gateway.client()
    client.call(upstream.name)
    upstream.on("tools/call", lambda request: request.reply(status, page) if request.path == "/pause" else request.redirect(redirect, "/pause"))
    assert not client.is_served(upstream.name)
    upstream.script = None
    assert arrival(gateway, client, upstream.name).path == "/mcp"
    assert arrival(gateway, gateway.client("http-modern"), upstream.name).path == "/mcp"


@pytest.mark.parametrize("era", REVISIONS)
@pytest.mark.parametrize(("redirect", "status"), [(308, 404), (307, 410), (308, 200)])
def test_a_redirect_that_the_server_takes_back_costs_at_most_one_call(gateway, era, redirect, status):
    upstream, client = gateway[f"moved-{era}"], gateway.client()
    upstream.script = moves("/mcp", "/new", redirect)
    assert arrival(gateway, client, upstream.name).path == "/new"
    upstream.script = lambda request: request.path == "/new" and request.reply(status, b"nothing here")
    client.is_served(upstream.name)
    assert arrival(gateway, client, upstream.name).path == "/mcp"


@pytest.mark.parametrize("status", [307, 308])
def test_a_redirect_and_a_cookie_for_one_tenant_do_not_reach_another(gateway, status):
    def script(request):
        request.response_headers["Set-Cookie"] = f"who={request.headers['X-Tenant']}"
        if request.path == "/mcp":
            request.redirect(status, f"/t/{request.headers['X-Tenant']}")

    gateway["by-tenant"].on("tools/call", script)
    for way in ERAS:
        for tenant in ("red", "blue"):
            got = arrival(gateway, gateway.client(way, headers={"X-Tenant": tenant}), "by-tenant")
            assert (got.path, got.headers["Cookie"]) == (f"/t/{tenant}", f"who={tenant}")
            assert gateway["by-tenant"].got(mark=got.mark)[0].headers["Cookie"] in (None, f"who={tenant}")


def test_a_temporary_address_is_used_once(gateway):
    client = gateway.client()
    assert arrival(gateway, client, "one-time").path != arrival(gateway, client, "one-time").path


def test_a_tool_that_responds_with_404_behind_a_redirect_runs_once(gateway):
    upstream, client = gateway["moved-legacy"], gateway.client()
    upstream.script = redirect = moves("/mcp", "/new", 308)
    client.call(upstream.name)
    upstream.script = lambda request: request.reply(404, b"file missing") if request.mark and request.path == "/new" else redirect(request)
    assert not client.is_served(upstream.name, mark=(mark := new_mark()))
    assert len(upstream.got(mark=mark, path="/new")) == 1


@pytest.mark.parametrize("status", [301, 302, 303])
def test_a_call_is_not_sent_again_after_a_redirect_that_is_for_get(gateway, status):
    upstream = gateway["see-other"]
    upstream.on("tools/call", moves("/mcp", "/done", status))
    assert not gateway.client().is_served(upstream.name, mark=(mark := new_mark()))
    assert len(upstream.got(mark=mark)) == 1


@pytest.mark.parametrize("name", LOCATIONS)
def test_a_redirect_to_a_relative_address_is_followed(gateway, name):
    assert arrival(gateway, gateway.client(), name).path == LOCATIONS[name][1]


@pytest.mark.parametrize("name", ENDPOINTS)
def test_the_old_transport_works_with_a_relative_address_for_messages(gateway, name):
    assert arrival(gateway, gateway.client(), name).path.startswith(f"{ENDPOINTS[name][1]}?s=")


def test_the_address_for_messages_is_relative_to_the_redirected_stream(gateway):
    assert arrival(gateway, gateway.client(), "sse-moved").path.startswith("/new/message?s=")


def test_five_redirects_in_a_row_are_followed(gateway):
    assert arrival(gateway, gateway.client(), "five-hops").path == "/mcp/x/x/x/x/x"


@pytest.mark.parametrize("name", ["six-hops", "circle", "foreign"])
def test_a_redirect_that_is_not_followed_is_named_in_the_list_of_upstreams(gateway, name):
    assert not gateway.client().is_served(name)
    assert "redirect" in gateway.report(name).lower()


def test_another_origin_gets_no_request(gateway, stranger):
    assert not any(gateway.client().is_served(name) for name in ("foreign", "sse-foreign"))
    assert not stranger.requests


@pytest.mark.parametrize("name", ["guarded-legacy", "guarded-modern", "guarded-sse"])
def test_a_server_that_demands_a_user_agent_works(gateway, name):
    version = gateway.node.run("--version").stdout.split()[1]
    gateway.client(headers={"User-Agent": "client/1"}).call(name)
    assert {tuple(request.headers.get_all("User-Agent")) for request in gateway[name].got()} == {(f"erlmcp-node/{version}",)}


def test_the_stream_and_the_end_of_a_session_have_a_user_agent(gateway):
    upstream, client = gateway["guarded-legacy"], gateway.client()
    client.call(upstream.name)
    http_request(f"{gateway.node.url}/mcp", headers=client.raw.session, method="DELETE")
    for verb in ("GET", "DELETE"):
        assert all(request.headers["User-Agent"] for request in wait_for(verb, lambda: upstream.got(verb=verb)))


def test_configured_headers_replace_the_user_agent_and_the_credentials_of_the_url(gateway):
    headers = arrival(gateway, gateway.client(), "own-headers").headers
    assert (headers.get_all("User-Agent"), headers.get_all("Authorization")) == (["ours/1"], ["Bearer ours"])


@pytest.mark.parametrize("name", USERS)
def test_credentials_in_the_url_are_sent_as_basic_authentication(gateway, name):
    gateway.client().call(name)
    expected = (f"Basic {base64.b64encode(USERS[name][1].encode()).decode()}", f"127.0.0.1:{gateway[name].port}")
    assert {(request.headers["Authorization"], request.headers["Host"]) for request in gateway[name].got()} == {expected}


def test_the_password_in_a_url_is_never_printed(gateway):
    """The server repeats the header in its refusal."""
    node, commands = gateway.node, [("upstream", "list"), ("upstream", "test", "locked"), ("config", "show"), ("config", "check"), ("status",)]
    shown = {words: (done := node.run(*words)).stdout + done.stderr for words in commands}
    shown["call"] = str(gateway.client().response("tools/call", name="locked__echo"))
    shown |= {"page": http_request(f"{node.url}/cluster/status")[2].decode(), "log": node.log_text()}
    secrets = ["sesame", base64.b64encode(b"robot:wrong@sesame").decode()]
    assert not [(place, line) for place, output in shown.items() for line in output.splitlines() if any(secret in line for secret in secrets)]


@pytest.mark.parametrize("way", ERAS)
@pytest.mark.parametrize("era", REVISIONS)
def test_each_call_carries_the_forwarded_header_of_its_own_request(gateway, way, era):
    client = gateway.client(way, headers={"X-Tenant": "first"})
    for headers in ({"X-Tenant": "red"}, {"x-tenant": "blue", "Accept-Language": "de, en;q=0.5"}, {}):
        client.raw.headers = headers
        got = arrival(gateway, client, f"tenants-{era}").headers
        forwarded = [(name.lower(), value) for name, value in got.items() if name.lower() in ("x-tenant", "accept-language")]
        assert sorted(forwarded) == sorted((name.lower(), value) for name, value in headers.items())


@pytest.mark.parametrize("way", ["websocket-legacy", "websocket-modern", "sse-legacy"])
def test_calls_on_a_lasting_connection_carry_the_header_of_the_request_that_opened_it(gateway, way):
    clients = {tenant: gateway.client(way, headers={"X-Tenant": tenant}) for tenant in ("red", "blue")}
    for tenant, client in clients.items():
        assert arrival(gateway, client, "tenants-legacy").headers["X-Tenant"] == tenant


@pytest.mark.parametrize("way", ERAS)
@pytest.mark.parametrize("era", REVISIONS)
def test_reads_and_prompts_carry_the_forwarded_header(gateway, way, era):
    upstream, client = gateway[f"tenants-{era}"], gateway.client(way, headers={"X-Tenant": (tenant := new_mark())})
    client.read(client.address(upstream.name))
    client.result("prompts/get", name=f"{upstream.name}__greet")
    assert [upstream.got(method)[-1].headers["X-Tenant"] for method in ("resources/read", "prompts/get")] == [tenant, tenant]


@pytest.mark.parametrize("era", REVISIONS)
def test_other_headers_and_other_upstreams_get_nothing(gateway, era):
    client = gateway.client(headers={"X-Tenant": "red", "X-Tenant-Id": "7", "Cookie": "a=b"})
    assert not {"x-tenant-id", "cookie"} & set(map(str.lower, arrival(gateway, client, f"tenants-{era}").headers))
    assert "X-Tenant" not in arrival(gateway, client, f"plain-{era}").headers


@pytest.mark.parametrize("name", ["Authorization", "cookie", "Host", "Content-Length", "Transfer-Encoding", "Mcp-Session-Id", "MCP-Param-A", "x-key", "a b"])
def test_config_check_refuses_a_header_that_cannot_be_forwarded(tmp_path, name):
    section = f'[[upstream]]\nname = "a"\nurl = "http://localhost:1/mcp"\nheaders = {{ X-Key = "k" }}\nforward_headers = ["{name}"]\n'
    assert name.lower() in refusal_of(tmp_path, section).lower()


def test_config_check_refuses_forwarded_headers_for_a_program(tmp_path):
    assert "forward_headers" in refusal_of(tmp_path, '[[upstream]]\nname = "a"\ncommand = "cat"\nforward_headers = ["X-Tenant"]\n')


@pytest.mark.parametrize("way", ERAS)
@pytest.mark.parametrize("era", REVISIONS)
@pytest.mark.parametrize("flags", ["01", "00"])
def test_the_trace_of_a_client_reaches_the_upstream_without_a_collector(gateway, way, era, flags):
    trace = TRACE | {"traceparent": TRACE["traceparent"][:-2] + flags}
    client = gateway.client(way, headers=trace)
    headers, meta = arrival(gateway, client, f"plain-{era}").headers, arrival(gateway, client, f"program-{era}").meta
    assert {name: headers.get_all(name) for name in trace} == {name: [value] for name, value in trace.items()}
    assert {name: meta.get(name) for name in trace} == trace


@pytest.mark.parametrize("way", ERAS)
def test_a_call_without_a_trace_does_not_get_that_of_an_earlier_call(gateway, way):
    client = gateway.client(way, headers=TRACE)
    client.call("plain-legacy")
    client.raw.headers = {}
    call = arrival(gateway, client, "plain-legacy")
    assert not [name for name in TRACE if name in call.headers or name in call.meta]


def test_a_connection_is_not_used_in_the_last_second_before_its_keep_alive_timeout(gateway):
    client = gateway.client()
    for name in KEEP_ALIVES:
        client.call(name)
    idle = {connection for name in KEEP_ALIVES for connection in gateway[name].connections}
    # Nothing shows that the second has begun.
    time.sleep(1.2)
    assert not [name for name in KEEP_ALIVES if arrival(gateway, client, name).connection in idle]


def test_a_connection_is_used_again_within_its_keep_alive_timeout(gateway):
    client = gateway.client()
    assert any(arrival(gateway, client, "patient").is_reused for _ in range(5))


def closes(upstream, method, times, first=b""):
    """Scripts the server to close the connection at the next requests with this method. Returns the list of all such requests."""
    seen = []

    def script(request):
        seen.append(request)
        if len(seen) <= times:
            request.connection.sendall(first)
            request.drop()

    upstream.on(method, script)
    return seen


def warm_client(gateway, name):
    """A client whose next request to this upstream finds an open connection."""
    gateway[name].script, client = None, gateway.client()
    wait_for("a connection is used again", lambda: arrival(gateway, client, name).is_reused)
    return client


@pytest.mark.parametrize("era", REVISIONS)
@pytest.mark.parametrize("method", ["resources/read", "prompts/get"])
def test_a_read_on_a_connection_that_the_upstream_has_closed_is_sent_again(gateway, era, method):
    client = warm_client(gateway, name := f"closing-{era}")
    params = {"uri": client.address(name)} if method == "resources/read" else {"name": f"{name}__greet"}
    seen = closes(gateway[name], method, 1)
    assert name in str(client.result(method, **params))
    assert len(seen) == 2


@pytest.mark.parametrize(("first", "sent_max"), [(b"", 2), (b"HTTP/1.1 200", 1)])
def test_a_read_is_sent_again_only_once_and_only_before_its_response_begins(gateway, first, sent_max):
    client = warm_client(gateway, "closing-legacy")
    seen = closes(gateway["closing-legacy"], "prompts/get", 9, first)
    assert "error" in client.response("prompts/get", name="closing-legacy__greet")
    assert 1 <= len(seen) <= sent_max


@pytest.mark.parametrize("era", REVISIONS)
def test_a_call_on_a_connection_that_the_upstream_has_closed_is_never_sent_again(gateway, era):
    client = warm_client(gateway, name := f"closing-{era}")
    seen = closes(gateway[name], "tools/call", 1)
    assert not client.is_served(name)
    assert len(seen) == 1
    assert client.is_served(name)


def test_no_two_requests_to_an_upstream_have_the_same_id(gateway):
    for way in ERAS * 2:
        gateway.client(way).call("pooled")
    ids = [request.id for request in gateway["pooled"].got() if request.id is not None]
    assert len(ids) == len(set(ids)), ids


def test_a_repeated_response_does_not_reach_another_session(gateway):
    upstream, second = gateway["pooled"], gateway.client()
    first = arrival(gateway, gateway.client(), "pooled")
    upstream.on("tools/call", lambda request: request.respond(first.encoded({"content": [text("for the first session")]})))
    response = second.response("tools/call", name="pooled__echo")
    upstream.script = None
    assert "for the first session" not in str(response)
    assert second.is_served("pooled")


@pytest.mark.parametrize(
    ("address", "prefix", "expected"),
    [
        ("127.0.0.2", "/tools", "/tools"),
        ("127.0.0.2", "/a/b/", "/a/b"),
        ("127.0.0.2", "/", ""),
        ("127.0.0.2", "//other.example", ""),
        ("127.0.0.2", "https://other.example", ""),
        ("127.0.0.1", "/tools", ""),
    ],
)
def test_the_old_transport_names_the_path_of_a_trusted_proxy(gateway, address, prefix, expected):
    with contextlib.closing(raw_clients.connect("sse-legacy", gateway.node.base, address, headers={"X-Forwarded-Prefix": prefix})) as client:
        assert client.path.startswith(f"{expected}/mcp/messages?")
