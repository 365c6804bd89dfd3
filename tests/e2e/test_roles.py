"""Roles and endpoints: what is listed can be used, and all the rest does not exist."""

import contextlib
import itertools
import json
import os
import random
import re
import sys
from fnmatch import fnmatchcase

import pytest
from node import ROOT, Node, request, tool_request
from raw_clients import BATCHES, WAYS, connect

UPSTREAMS, NAMES = ("a", "b", "c"), ("get_x", "get_y", "put_x", "put_secret")
URIS, TEMPLATES = ("r://pub/1", "r://pub/2", "r://secret/1"), ("r://pub/t/{x}", "r://secret/t/{x}")
PATTERNS = {"tools": ["*", "get_*", "*_x", "*secret*", "put_x"], "prompts": ["*", "get_*", "put_x"], "resources": ["*", "r://pub/*", "r://secret/*", "r://pub/1"]}
LISTS = {"tools": ("tools/list", "name"), "prompts": ("prompts/list", "name"), "resources": ("resources/list", "uri"), "templates": ("resources/templates/list", "uriTemplate")}
WHOLE = {"tools": {name: name.startswith("get") for name in NAMES}, "prompts": NAMES, "resources": URIS, "templates": TEMPLATES}
# Catalogs, each with eight roles files.
CATALOGS = int(os.environ.get("ERLMCP_ROLES_CATALOGS", 3))
TAGS = itertools.count()


def toml(value):
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {toml(one)}" for key, one in value.items()) + " }"
    return "[" + ", ".join(map(toml, value)) + "]" if isinstance(value, list) else json.dumps(value)


class Gateway(Node):
    """A node with open access, three upstreams that record what they get, and the key "ci"."""

    def serve(self, catalogs):
        """Starts the upstreams anew with these catalogs."""
        self.catalogs, self.config, self.round = catalogs, self.directory / "cluster.toml", getattr(self, "round", 0) + 1
        tables = []
        for name, catalog in catalogs.items():
            (path := self.directory / f"{name}{self.round}.json").write_text(json.dumps(catalog))
            arguments = [str(ROOT / "tests/upstream/fake_catalog.py"), name, str(path), str(self.directory / "record")]
            tables.append(f'[[upstream]]\nname = "{name}"\ncommand = "{sys.executable}"\nargs = {toml(arguments)}\n')
        self.config.write_text("".join(tables))
        assert self.process is None or self.run("reload").returncode == 0

    def apply(self, text, *words):
        (self.directory / "roles.toml").write_text(text)
        return self.run("access", "apply", "roles.toml", *words)

    def allow(self, allow, deny=(), rest=""):
        done = self.apply(f'[[role]]\nname = "dev"\nmembers = ["key:ci"]\nallow = {toml(allow)}\ndeny = {toml(list(deny))}\n{rest}')
        assert done.returncode == 0, done.stderr
        return done.stdout

    def received(self):
        """What the upstreams have got since the last time."""
        return [json.loads(line) for line in self.record.readlines()]

    def reached_by(self, method, params):
        """The upstreams that have got this request. A read that several got ends with the first result, so the others may record it late."""
        return {got["upstream"] for got in self.received() if got["method"] == method and got["params"].get("tag") == params.get("tag")}


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    node = Gateway(tmp_path_factory.mktemp("node"))
    node.serve(dict.fromkeys(UPSTREAMS, WHOLE))
    node.init()
    with open(node.directory / "record", "a+") as node.record:
        try:
            node.key = node.start().wait_ready().run("key", "add", "ci").stdout.strip()
            yield node
        finally:
            assert node.stop() == 0


@pytest.fixture
def node(started):
    with contextlib.ExitStack() as stack:
        started.client = lambda way, key=started.key, **more: stack.enter_context(contextlib.closing(connect(way, started.base, key=key, **more))).begin()
        if started.catalogs != dict.fromkeys(UPSTREAMS, WHOLE):
            started.serve(dict.fromkeys(UPSTREAMS, WHOLE))
        started.received()
        yield started


def exposed(kind, upstream, name):
    return f"{upstream}{'__' if kind in ('tools', 'prompts') else '+'}{name}"


def listed(client, kind):
    method, member = LISTS[kind]
    result = client.ask(client.request(method, {}))["result"]
    return {entry[member] for entry in result.get(kind, result.get("resourceTemplates"))} - {"echo", "cluster_status", "cluster_members", "cluster_quota"}


def uses(client, kind, name):
    """The requests that use `name`."""
    complete = lambda reference: ("completion/complete", {"ref": reference, "argument": {"name": "x", "value": ""}})
    return {
        "tools": [("tools/call", {"name": name})],
        "prompts": [("prompts/get", {"name": name}), complete({"type": "ref/prompt", "name": name})],
        "resources": [("resources/read", {"uri": name, "tag": next(TAGS)})] + ([] if client.is_modern else [("resources/subscribe", {"uri": name})]),
        "templates": [complete({"type": "ref/resource", "uri": name})],
    }[kind]


def random_rule(chance, is_deny):
    rule = {"upstream": chance.choice([*UPSTREAMS, "*"])}
    rule |= {kind: chance.sample(patterns, chance.randint(0, 2)) for kind, patterns in PATTERNS.items() if chance.random() < (0.7 if is_deny else 0.4)}
    return rule | ({"read_only": True} if not is_deny and chance.random() < 0.3 else {})


def covers(rule, upstream, kind, name, is_read_only):
    patterns = rule.get(kind.replace("templates", "resources"), [] if rule.keys() & PATTERNS else ["*"])
    is_too_strong = kind == "tools" and rule.get("read_only") and not is_read_only
    return fnmatchcase(upstream, rule["upstream"]) and not is_too_strong and any(fnmatchcase(name, pattern) for pattern in patterns)


@pytest.mark.parametrize("seed", range(CATALOGS))
def test_what_is_listed_is_usable_and_the_rest_is_unknown_and_reaches_no_upstream(node, seed):
    chance = random.Random(seed)
    some = lambda names: [name for name in names if chance.random() < 0.75]
    node.serve({name: {kind: some(names) for kind, names in WHOLE.items()} | {"tools": {tool: chance.random() < 0.5 for tool in some(NAMES)}} for name in UPSTREAMS})
    counts = {True: 0, False: 0}
    for way in chance.sample(WAYS, len(WAYS)):
        rules = lambda: {"allow": [random_rule(chance, False) for _ in range(chance.randint(1, 3))], "deny": [random_rule(chance, True) for _ in range(chance.randint(0, 1))]}
        roles = [{"name": f"r{at}", "members": chance.sample(["key:ci", "key:*", "key:other", "anonymous"], 2), **rules()} for at in range(3)]
        endpoint, is_anonymous, is_narrow = {"name": "narrow", **rules()}, chance.random() < 0.25, chance.random() < 0.4
        text = f"role = {toml(roles)}\nendpoint = {toml([endpoint])}\n"
        assert node.apply(text).returncode == 0
        own = [role for role in roles if any(fnmatchcase("anonymous" if is_anonymous else "key:ci", member) for member in role["members"])]
        layers = [own, [endpoint]] if is_narrow else [own]

        def is_allowed(upstream, kind, name):
            has = lambda layer, key: any(covers(rule, upstream, kind, name, node.catalogs[upstream]["tools"].get(name)) for role in layer for rule in role[key])
            return all(has(layer, "allow") and not has(layer, "deny") for layer in layers)

        def is_reached(upstream):
            rules = lambda layer, key: [rule for role in layer for rule in role[key] if fnmatchcase(upstream, rule["upstream"])]
            return all(rules(layer, "allow") and all(rule.keys() & PATTERNS for rule in rules(layer, "deny")) for layer in layers)

        client = node.client(way, key=None if is_anonymous else node.key, endpoint="narrow" if is_narrow else None)
        shown = {kind: {(upstream, name) for upstream in UPSTREAMS for name in node.catalogs[upstream][kind] if is_allowed(upstream, kind, name)} for kind in LISTS}
        about = json.dumps(client.ask(client.request("server/discover", {})) if client.is_modern else about_of(node, client))
        assert set(re.findall(r"instructions of (\w)", about)) == {upstream for entries in shown.values() for upstream, _ in entries}, text
        for kind, names in WHOLE.items():
            assert listed(client, kind) == {exposed(kind, *entry) for entry in shown[kind]}, (kind, text)
            for upstream, name in ((upstream, name) for upstream in UPSTREAMS for name in names):
                # A server may have resources that it does not list.
                is_usable = is_allowed(upstream, kind, name) if kind == "resources" else (upstream, name) in shown[kind]
                counts[is_usable] += 1
                if kind == "resources" and not is_reached(upstream):
                    check_as_without_upstream(node, client, upstream, name)
                    continue
                check_uses(node, client, kind, exposed(kind, upstream, name), upstream if is_usable else None, text)
            # Without its prefix a name leads only to upstreams at which it is allowed.
            for name in names:
                for method, params in uses(client, kind, name):
                    response = json.dumps(client.ask(client.request(method, params)))
                    named = node.reached_by(method, params) | set(re.findall(r"\b(\w)(?:__|\+)", response))
                    assert all(is_allowed(upstream, kind, name) for upstream in named), f"{method} {name}: {response}\n{text}"
    assert min(counts.values()) > 20, counts


def about_of(node, client):
    """The result of `initialize` for another client like this one."""
    with contextlib.closing(connect(f"{type(client).__name__.lower()}-legacy", node.base, key=client.key, endpoint=client.endpoint)) as other:
        return other.ask(other.initialize())


def check_as_without_upstream(node, client, upstream, uri):
    """A URI with the prefix of an upstream that is hidden as a whole is treated like one with a prefix that no upstream has."""
    for method, params in uses(client, "resources", uri):
        hidden, unknown = (client.ask(client.request(method, params | {"uri": f"{prefix}+{uri}"})) for prefix in (upstream, "z"))
        assert hidden.get("error", {}).get("code") == unknown.get("error", {}).get("code"), (hidden, unknown)
        assert upstream not in node.reached_by(method, params)


def check_uses(node, client, kind, name, upstream, text):
    """`upstream` serves `name`. If it is None, none sees it, and the response is that for a name which does not exist."""
    for method, params in uses(client, kind, name):
        response = client.ask(client.request(method, params))
        received = node.reached_by(method, params)
        if upstream:
            # The node subscribes only once for all its clients.
            assert "result" in response and received | ({upstream} if method.endswith("subscribe") else set()) == {upstream}, (method, name, response, text)
            continue
        assert not received, (method, name, text)
        unknown = {"tools": 'unknown tool "%s"', "prompts": 'unknown prompt "%s"'}.get(kind)
        if "ref" in params:
            unknown = f'params.ref names an unknown {"name" if kind == "prompts" else "uri"} "%s"'
        assert response["error"]["message"] == (unknown or "resource not found: %s") % name, (response, text)


def test_a_second_spelling_or_an_unknown_method_reaches_no_upstream(node):
    node.allow([{"upstream": "a", "tools": ["get_x"], "arguments": {"owner": ["acme"]}}])
    client, mine = node.client("tcp-legacy"), {"name": "a__get_x", "arguments": {"owner": "acme"}}
    for params in (mine | {"Name": "put_x"}, mine | {"argumentſ": {"owner": "x"}}, mine | {"arguments": {"owner": "acme", "Owner": "x"}}):
        assert client.ask(client.request("tools/call", params))["error"]["code"] == -32602
    for method in ("Tools/Call", "vendor/run"):
        assert client.ask(client.request(method, mine))["error"]["code"] == -32601
    client.tell({"method": "tools/call", "params": mine})
    client.tell({"method": "notifications/roots/list_changed"})
    assert "result" in client.ask(client.request("logging/setLevel", {"level": "debug"}))
    assert "served_by" in client.ask(client.request("tools/call", mine))["result"]
    # The sessions of earlier tests lose their subscriptions, and their last reads may arrive late.
    received = [got for got in node.received() if got["method"] != "resources/unsubscribe" and "tag" not in got["params"]]
    assert {got["upstream"] for got in received} == {"a"} and [got["method"] for got in received].count("tools/call") == 1


def test_each_call_of_a_batch_is_decided_alone(node):
    node.allow([{"upstream": "a", "tools": ["get_x"]}])
    client = node.client("websocket-legacy", legacy=BATCHES)
    allowed, forbidden = client.ask([client.call("a__get_x"), client.call("a__put_x")])
    assert "result" in allowed and forbidden["error"]["message"] == 'unknown tool "a__put_x"' and len(node.received()) == 1


def test_a_wrong_key_is_never_anonymous_and_an_endpoint_gives_no_rights(node):
    assert node.apply('[[role]]\nname = "all"\nmembers = ["anonymous"]\nallow = [{ upstream = "a" }]\n[[endpoint]]\nname = "review"\nallow = [{ upstream = "a" }]').returncode == 0
    body, headers = tool_request("a__get_x", {})
    post = lambda path, **more: request(f"{node.url}{path}", body.encode(), headers | more)[0]
    assert [post("/mcp"), post("/mcp/review"), post("/mcp", Authorization="Bearer junk"), post("/mcp/Review")] == [200, 200, 401, 404]
    client = node.client("http-modern", endpoint="review")
    assert listed(client, "tools") == set() and "unknown tool" in client.ask(client.call("a__get_x"))["error"]["message"]


def test_a_result_that_the_upstream_calls_public_is_private(node):
    node.allow([{"upstream": "a"}])
    client = node.client("http-modern")
    assert client.ask(client.request("resources/read", {"uri": "a+r://pub/1"}))["result"]["cacheScope"] == "private"


def test_a_call_with_other_arguments_gets_a_result_that_names_the_allowed_ones(node):
    under = {"upstream": "a", "tools": ["get_x"], "arguments": {"path": {"under": "reports"}}}
    node.allow([under, under | {"arguments": {"owner": ["acme-*"]}}], rest=f'[[endpoint]]\nname = "e"\nallow = {toml([under])}')
    client, narrow = node.client("http-modern"), node.client("http-legacy", endpoint="e")
    assert listed(client, "tools") == {"a__get_x"}
    for arguments in ({"path": "reports-old/a"}, {"path": "reports/../a"}, {"path": ["reports/a"]}, {}, {"owner": "acme"}):
        result = client.ask(client.call("get_x", **arguments))["result"]
        assert result["isError"] and 'path is a path under "reports", or if owner is one of ["acme-*"]' in result["content"][0]["text"]
    assert narrow.ask(narrow.call("a__get_x", owner="acme-1"))["result"]["isError"] and node.received() == []
    for one, arguments in [(client, {"path": "reports/a"}), (client, {"owner": "acme-1"}), (narrow, {"path": "reports/a"})]:
        assert one.ask(one.call("a__get_x", **arguments))["result"]["served_by"] == "a"


@pytest.mark.parametrize("way", ["tcp-legacy", "tcp-modern"])
def test_a_new_revision_announces_the_lists_and_ends_the_subscriptions_that_it_forbids(node, way):
    node.allow([{"upstream": "a"}, {"upstream": "b", "tools": ["*"]}])
    client, toucher, uris = node.client(way), node.client("http-legacy"), ["r://secret/1", "a+r://secret/1", "a+r://pub/1"]
    for request_ in [client.listen(uris)] if client.is_modern else [client.request("resources/subscribe", {"uri": uri}) for uri in uris]:
        assert "error" not in client.ask(request_)

    def updates_up_to(last):
        uris = (client.receive().get("params", {}).get("uri") for _ in iter(int, 1))
        return set(iter(lambda: next(uris), last)) - {None}

    def updates_of(tool):
        """Those that a change of the secret resource at this upstream brings."""
        toucher.ask(toucher.call(tool, touch="r://secret/1"))
        toucher.ask(toucher.call("a__get_x", touch="r://pub/1"))
        return updates_up_to("a+r://pub/1")

    assert updates_of("a__get_x") == set(uris[:2])
    assert updates_of("b__get_x") == set(), "it may not read the resource of the same name there"
    node.allow([{"upstream": "a"}], [{"upstream": "a", "resources": ["r://secret/*"]}])
    # A listener subscribes again, and is told that each of its resources may have changed.
    wanted = {"notifications/tools/list_changed", *(uris if client.is_modern else [])}
    while wanted:
        message = client.receive()
        wanted -= {message["method"], message.get("params", {}).get("uri")}
    assert updates_of("a__get_x") == set()
    assert client.is_modern or any(got["method"] == "resources/unsubscribe" for got in node.received())


def test_the_commands_show_what_changes_and_which_rule_decides(node):
    node.allow([{"upstream": "a", "tools": ["put_*"]}])
    said = node.allow([{"upstream": "a", "tools": ["*_x", "typo"]}, {"upstream": "d"}], [{"upstream": "*", "tools": ["get_y"]}])
    lines = ["key:ci", "  gains tool a__get_x", "  loses tool a__put_secret", 'warning: line 4: allow entry "typo" matches no tool, prompt or resource']
    assert said.splitlines()[:4] == lines and 'upstream "d" has nothing' in said and "is in effect" in said, said
    explain = lambda who, name: node.run("access", "explain", who, name).stdout.strip()
    assert explain("key:ci", "a__get_x") == "allowed by role dev, line 4"
    assert explain("key:ci", "a__get_y") == "denied by role dev, line 5"
    assert explain("key:ci", "b+r://unlisted") == "denied: no rule of role dev allows it"
    assert explain("anonymous", "a__get_x") == "denied: it is a member of no role"
    before = node.run("access", "show", "--json").stdout
    bad = node.apply('[[role]]\nname = "dev"\nallow = [{ upstream = "a", tool = ["x"] }]\n')
    assert bad.returncode == 1 and "roles.toml: line 3: unknown field `tool`" in bad.stderr
    assert "loses tool a__get_x" in node.apply("", "--dry-run").stdout and node.run("access", "show", "--json").stdout == before


def test_a_file_that_is_larger_than_a_command_takes_effect_whole(node):
    text = '# "\\é\n' * 20_000 + '[[role]]\nname = "dev"\nmembers = ["key:ci"]\nallow = [{ upstream = "c", prompts = ["put_x"] }]\n'
    assert node.apply(text).returncode == 0 and node.run("access", "show").stdout == text
    assert listed(node.client("http-modern"), "prompts") == {"c__put_x"}
    assert node.stop() == 0 and node.start().wait_ready().run("access", "show").stdout == text
    assert "the limit is 262144" in node.apply(2 * text).stderr


def test_the_roles_file_of_the_guide_is_valid(node):
    (text,) = (block for block in re.findall(r"```toml\n(.*?)```", (ROOT / "docs/guides/security.md").read_text(), re.DOTALL) if "[[role]]" in block)
    assert node.apply(text, "--dry-run").returncode == 0
