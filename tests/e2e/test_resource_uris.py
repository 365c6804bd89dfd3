"""With several upstreams, a resource has one URI that clients can use, and that leads to its own upstream. MCP Apps rely on it."""

import re

import pytest
from node import wait_for
from pydantic import AnyUrl
from raw_clients import LEGACY, MODERN
from scripted_upstream import ERAS, Upstream, gateway_of, refusal_of, text, tool

# Name: its tag in URIs, and its revision.
NAMES = {"plain": ("plain", LEGACY), "team_docs": ("team-docs", MODERN), "GitHub": ("github", LEGACY), "9lives": ("x9lives", MODERN), "_v1.2": ("x-v1.2", LEGACY)}
# Every upstream has these URIs. Clients see the second form.
URIS = {
    "file:///readme.md": "{tag}+file:///readme.md",
    "urn:isbn:0451450523": "{tag}+urn:isbn:0451450523",
    "git+ssh://git@example.com/a%20b.git": "{tag}+git+ssh://git@example.com/a%20b.git",
    "plain+memo://a": "{tag}+plain+memo://a",
    "ui://app/main.html": "ui://{tag}/app/main.html",
    "ui://plain/main.html": "ui://{tag}/plain/main.html",
    "https://example.com/a?b=c": "https://example.com/a?b=c#erlmcp={tag}",
    "http://example.com/a#top": "http://example.com/a#top:~:erlmcp={tag}",
    "https://example.com/b#erlmcp=plain": "https://example.com/b#erlmcp=plain:~:erlmcp={tag}",
    "data:text/plain,hello": "data:text/plain,hello#erlmcp={tag}",
}
TEMPLATES = ["file:///logs/{day}", "ui://cards/{day}.html", "https://example.com/days/{day}", "https://example.com/find{?day}", "https://example.com/log{#day}"]
# RFC 3986, appendix A, without the rules for the parts between scheme and fragment.
VALID = re.compile(r"[a-z][a-z0-9+.-]*:[\w\-.~:/?@!$&'()*+,;=%]*(#[\w\-.~:/?@!$&'()*+,;=%]*)?", re.ASCII)
UI = "io.modelcontextprotocol/ui"
SHOWS_APPS = {"extensions": {UI: {"mimeTypes": ["text/html;profile=mcp-app"]}}}
PAGE = "ui://app/main.html"
VIEW = {"ui": {"resourceUri": PAGE, "visibility": ["model", "app"]}, "ui/resourceUri": PAGE}
# Servers from one template. Name: revision and transport.
APPS = {"maps": (LEGACY, "http"), "shop": (MODERN, "http"), "chess": (LEGACY, "stdio"), "radio": (MODERN, "stdio")}


def library(name, revision, **words):
    resources = [{"uri": uri, "name": f"{name} {uri}"} for uri in URIS]
    return Upstream(name, revision, resources=resources, resourceTemplates=[{"uriTemplate": each, "name": f"{name} {each}"} for each in TEMPLATES], **words)


def app(request):
    """The script of a server that offers its view only to clients that can show it."""
    can_show = "text/html;profile=mcp-app" in request.client_capabilities().get("extensions", {}).get(UI, {}).get("mimeTypes", [])
    if request.method == "tools/list" and can_show:
        request.result({"tools": [tool("echo", _meta=VIEW), tool("older", _meta={"ui/resourceUri": "ui://app/unlisted.html"})]})
    if request.method == "tools/call" and can_show:
        request.result({"content": [text("see the view")], "structuredContent": {"pins": 3}, "_meta": VIEW})


@pytest.fixture(scope="module")
def gateway(tmp_path_factory):
    upstreams = [
        *(library(name, revision) for name, (_, revision) in NAMES.items()),
        library("renamed", LEGACY, settings='prefix = "My_Docs"'),
        library("guarded", LEGACY, settings='deny = ["file:///readme.md", "ui://app/*", "https://example.com/a?b=c"]'),
        *(Upstream(name, *kind, script=app, resources=[{"uri": PAGE, "name": name}]) for name, kind in APPS.items()),
    ]
    with gateway_of(tmp_path_factory.mktemp("uris"), upstreams) as running:
        yield running


def shown(name, uri):
    return URIS[uri].format(tag=NAMES[name][0])


def expanded(template):
    return template.replace("{day}", "monday").replace("{?day}", "?day=monday").replace("{#day}", "#monday")


def naming(uri):
    """The kinds of content that name a resource."""
    return [{"type": "resource_link", "uri": uri, "name": "link"}, {"type": "resource", "resource": {"uri": uri, "text": uri}}]


def named(content):
    return [block.get("resource", block)["uri"] for block in content]


@pytest.mark.parametrize("way", ERAS)
def test_every_name_of_an_upstream_gives_valid_uris(gateway, way):
    listed = {each["name"]: each["uri"] for each in gateway.client(way).listed("resources/list")}
    assert [uri for uri in listed.values() if not VALID.fullmatch(uri)] == []
    expected = {f"{name} {uri}": shown(name, uri) for name in NAMES for uri in URIS} | {"renamed file:///readme.md": "my-docs+file:///readme.md"}
    assert {name: listed.get(name) for name in expected} == expected


@pytest.mark.parametrize("way", ERAS)
@pytest.mark.parametrize("name", NAMES)
def test_a_listed_uri_leads_to_its_own_upstream_after_a_client_has_normalized_it(gateway, way, name):
    client = gateway.client(way)
    listed = {each["name"]: each["uri"] for each in client.listed("resources/list")}
    for own in URIS:
        uri = listed[f"{name} {own}"]
        assert client.read(str(AnyUrl(uri))) == {"uri": uri, "text": f"{name} has {own}"}


@pytest.mark.parametrize("name", ["team_docs", "GitHub"])
@pytest.mark.parametrize("own", TEMPLATES)
def test_an_expanded_template_leads_to_its_own_upstream(gateway, name, own):
    client = gateway.client()
    (uri,) = (expanded(each["uriTemplate"]) for each in client.listed("resources/templates/list") if each["name"] == f"{name} {own}")
    assert VALID.fullmatch(uri)
    assert client.read(uri) == {"uri": uri, "text": f"{name} has {expanded(own)}"}


@pytest.mark.parametrize("way", ERAS)
def test_a_completion_for_a_template_goes_to_its_own_upstream(gateway, way):
    client = gateway.client(way)
    for template in client.listed("resources/templates/list"):
        name, own = template["name"].split()
        if name in ("team_docs", "GitHub"):
            result = client.result("completion/complete", ref={"type": "ref/resource", "uri": template["uriTemplate"]}, argument={"name": "day", "value": ""})
            assert (result["completion"]["values"], gateway[name].got("completion/complete")[-1].params["ref"]["uri"]) == ([name], own)


@pytest.mark.parametrize("way", ERAS)
@pytest.mark.parametrize("name", ["team_docs", "GitHub"])
def test_results_name_a_resource_as_the_list_does(gateway, way, name):
    upstream, client, content = gateway[name], gateway.client(way), [block for uri in URIS for block in naming(uri)]
    expected = [shown(name, uri) for uri in named(content)]
    upstream.on("tools/call", {"content": content})
    assert named(client.call(name)["content"]) == expected
    upstream.on("prompts/get", {"messages": [{"role": "user", "content": block} for block in content]})
    assert named(message["content"] for message in client.result("prompts/get", name=f"{name}__greet")["messages"]) == expected
    upstream.on("resources/read", {"contents": [{"uri": uri, "text": ""} for uri in named(content)]})
    contents = client.result("resources/read", uri=expected[0])["contents"]
    upstream.script = None
    assert named(contents) == expected


@pytest.mark.parametrize("own", ["report://2024/q1", "ui://other/page.html", "https://other.example/report.pdf", "https://other.example/#"])
def test_a_link_to_a_resource_that_is_not_listed_can_be_read(gateway, own):
    client = gateway.client()
    gateway["9lives"].on("tools/call", {"content": naming(own)})
    (uri,) = set(named(client.call("9lives")["content"]))
    assert VALID.fullmatch(uri)
    assert client.read(uri) == {"uri": uri, "text": f"9lives has {own}"}


def test_uris_in_the_data_of_a_tool_are_not_changed(gateway):
    result = {"content": [text(PAGE)], "structuredContent": {"uri": PAGE, "content": naming(PAGE), "_meta": VIEW}}
    gateway["plain"].on("tools/call", result)
    assert gateway.client().call("plain") == result


@pytest.mark.parametrize("way", ["tcp-legacy", "tcp-modern"])
@pytest.mark.parametrize(("name", "own"), [("GitHub", "file:///readme.md"), ("team_docs", PAGE), ("_v1.2", "http://example.com/a#top")])
def test_an_update_names_the_uri_to_which_the_client_has_subscribed(gateway, way, name, own):
    client = gateway.client(way)
    uri = str(AnyUrl(client.address(f"{name} {own}")))
    subscription = client.raw.listen([uri]) if client.raw.is_modern else client.raw.request("resources/subscribe", {"uri": uri})
    assert "error" not in client.raw.ask(subscription)

    def update():
        gateway[name].update(own)
        return client.raw.has_output() and (message := client.raw.receive())["method"] == "notifications/resources/updated" and message

    assert wait_for("an update", update)["params"]["uri"] == uri


@pytest.mark.parametrize("uri", ["guarded+file:///readme.md", "GUARDED+file:///readme.md", "ui://guarded/app/main.html", "https://example.com/a?b=c#erlmcp=guarded"])
def test_a_denied_resource_cannot_be_read_by_its_address(gateway, uri):
    client = gateway.client()
    assert uri not in named(client.listed("resources/list"))
    assert "guarded has" not in str(client.response("resources/read", uri=uri))


@pytest.mark.parametrize("names", [("team_docs", "team-docs"), ("GitHub", "github"), ("9lives", "x9lives")])
def test_config_check_refuses_two_upstreams_whose_uris_would_be_the_same(tmp_path, names):
    refusal = refusal_of(tmp_path, "".join(f'[[upstream]]\nname = "{name}"\nurl = "http://localhost:1/mcp"\n' for name in names))
    assert all(name in refusal for name in names), refusal


@pytest.mark.parametrize("way", ERAS)
@pytest.mark.parametrize("name", APPS)
def test_an_app_shows_the_page_of_its_own_upstream(gateway, way, name):
    client, page = gateway.client(way, capabilities=SHOWS_APPS), f"ui://{name}/app/main.html"
    tools = client.tools(name)
    assert tools["echo"].get("_meta") == {"ui": VIEW["ui"] | {"resourceUri": page}, "ui/resourceUri": page}
    assert client.address(name) == page
    assert client.read(page) == {"uri": page, "text": f"{name} has {PAGE}"}
    assert client.read(tools["older"]["_meta"]["ui/resourceUri"])["text"] == f"{name} has ui://app/unlisted.html"


@pytest.mark.parametrize("way", ERAS)
@pytest.mark.parametrize("name", APPS)
def test_a_client_that_shows_apps_gets_the_result_for_the_view(gateway, way, name):
    result = gateway.client(way, capabilities=SHOWS_APPS).call(name)
    assert result.get("structuredContent") == {"pins": 3}
    assert result["_meta"]["ui"]["resourceUri"] == result["_meta"]["ui/resourceUri"] == f"ui://{name}/app/main.html"


@pytest.mark.parametrize("way", ERAS)
@pytest.mark.parametrize("name", ["shop", "radio"])
def test_a_client_without_apps_gets_the_plain_result_of_a_modern_server(gateway, way, name):
    assert gateway.client(way).is_served(name)


def test_the_only_upstream_keeps_its_uris(tmp_path):
    with gateway_of(tmp_path, [library("team_docs", LEGACY, script=app)]) as alone:
        client = alone.client(capabilities=SHOWS_APPS)
        assert set(URIS) <= set(named(client.listed("resources/list")))
        assert [client.read(uri) for uri in URIS] == [{"uri": uri, "text": f"team_docs has {uri}"} for uri in URIS]
        assert client.result("tools/call", name="echo")["_meta"] == VIEW
