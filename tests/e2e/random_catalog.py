"""Random, well-formed lists and results of a server, with only the members that its revision has. The same seed gives the same ones."""

import base64
import random
import re

from scripted_upstream import LISTS, Upstream

# All servers draw from these, so several have the same URI.
URIS = [
    "file:///readme.md",
    "file:///C:/My%20Files/%C3%BC.txt",
    "urn:isbn:0451450523",
    "mailto:ada@example.com",
    "postgres://ada@[::1]:5432/shop?table=a&b",
    "git+ssh://example.com/a.git#main",
    "plain+file:///readme.md",
    "S3://Bucket/Key",
    "https://example.com",
    "https://example.com/a?b=c#top",
    "http://localhost:8000/a/../b",
    "data:text/plain;base64,aGk=",
]
PAGES = ["ui://app/main.html", "ui://plain/main.html?v=2", "ui://widget", "ui:///main.html"]
TEMPLATES = ["file:///logs/{id}.log", "db://{id}/rows{?id}", "https://example.com/items/{id}", "https://{id}.example.com/#top", "ui://{id}/card.html", "note:{+id}"]
NAMES = ["search", "get_item", "Get-Item", "a.b", "a__b", "_9", "plain__search"]
WORDS = ["", "plain", "gr\u00fc\u00dfe \U0001f600", 'a "quote" and a \\', "two\r\nlines\u2028", "\x00\x1f", "\\ud83d", "data: {[", "file:///readme.md"]
NUMBERS = [0, -1, 0.1, 1e300, 2**53 + 1, 2**64]
KEYS = ["a", "", "uri", "type", "content", "_meta", "resultType", "\u00fc"]
# Kind of content: the first revision that has it.
CONTENT = {"text": "2024-11-05", "image": "2024-11-05", "resource": "2024-11-05", "audio": "2025-03-26", "resource_link": "2025-06-18"}
PAGE_ENTRIES = 3


def expanded(template):
    return re.sub(r"\{\+?id\}", "7", template).replace("{?id}", "?id=7")


class RandomCatalog:
    """The names of resources and templates begin with the name of the server and a slash, because their URIs change on the way."""

    def __init__(self, seed, name, revision):
        self.random, self.name, self.revision = random.Random(f"{seed} {name}"), name, revision
        self.page = self.random.choice(PAGES)
        listed, templates = [self.page, *self.random.sample(URIS, 4)], self.random.sample(TEMPLATES, 2)
        self.uris = listed + [expanded(template) for template in templates]
        self.kinds = [kind for kind, since in CONTENT.items() if since <= revision]
        self.lists = {
            "tools": [self.tool(name) for name in self.random.sample(NAMES, 4)],
            "prompts": [self.prompt(name) for name in self.random.sample(NAMES, 2)],
            "resources": [self.entry(f"{name}/r{at}") | {"uri": uri} | self.annotations() for at, uri in enumerate(listed)],
            "resourceTemplates": [self.entry(f"{name}/t{at}") | {"uriTemplate": template} for at, template in enumerate(templates)],
        }
        self.results = {
            "tools/call": {tool["name"]: self.call(tool, has_all_kinds=at == 0) for at, tool in enumerate(self.lists["tools"])},
            "prompts/get": {prompt["name"]: self.messages() for prompt in self.lists["prompts"]},
            "resources/read": {uri: self.read(uri) for uri in self.uris},
        }

    def upstream(self, transport):
        """A running server with this catalog."""

        def script(request):
            if request.method in (*LISTS, *self.results):
                if transport == "sse":
                    request.reply(202)
                result = self.result(request.method, request.params)
                request.result(result) if result else request.error(-32602, f"{self.name} has no such entry: {request.params}")

        return Upstream(self.name, self.revision, transport, script)

    def result(self, method, params):
        if member := LISTS.get(method):
            first = int(params.get("cursor", 0))
            end = first + PAGE_ENTRIES
            return {member: self.lists[member][first:end]} | ({"nextCursor": str(end)} if end < len(self.lists[member]) else {})
        return self.results[method].get(params.get("name") or params["uri"])

    def some(self, since="2024-11-05", **members):
        """About half of the members, or none if the revision is older than they are."""
        return {key: value for key, value in members.items() if since <= self.revision and self.random.random() < 0.5}

    def words(self):
        return self.random.choice(WORDS)

    def blob(self):
        return base64.b64encode(self.random.randbytes(self.random.randrange(40))).decode()

    def data(self, levels=3):
        """A JSON object."""
        return {key: self.value(levels - 1) for key in self.random.sample(KEYS, self.random.randrange(4))}

    def value(self, levels):
        if levels and self.random.random() < 0.5:
            return self.data(levels) if self.random.random() < 0.5 else [self.value(levels - 1) for _ in range(self.random.randrange(3))]
        return self.random.choice([None, True, self.words(), self.random.choice(NUMBERS)])

    def meta(self, since="2025-06-18"):
        return self.some(since, _meta={"example.com/note": self.words()})

    def annotations(self):
        return self.some(annotations={"audience": ["user"], "priority": self.random.choice([0, 0.5, 1])})

    def entry(self, name):
        icons = [{"src": "https://example.com/icon.png", "sizes": ["48x48"]}]
        return {"name": name} | self.some(description=self.words()) | self.some("2025-06-18", title=self.words()) | self.some("2025-11-25", icons=icons) | self.meta()

    def tool(self, name):
        field = self.random.choice([{"type": "string", "enum": WORDS}, {"type": ["number", "null"], "maximum": 1e300}, {"anyOf": [{"type": "array"}, {"const": 1}]}])
        view = self.random.choice([{"ui": {"resourceUri": self.page}}, {"ui/resourceUri": self.page}])
        return (
            self.entry(name)
            | {"inputSchema": {"type": "object"} | self.some(properties={"field": field}, additionalProperties=False)}
            | self.some("2025-03-26", annotations={"readOnlyHint": self.random.random() < 0.5})
            | self.some("2025-06-18", outputSchema={"type": "object"}, _meta=view)
        )

    def prompt(self, name):
        return self.entry(name) | self.some(arguments=[{"name": "topic"} | self.some(description=self.words(), required=False)])

    def contents(self, uri):
        return {"uri": uri} | self.random.choice([{"text": self.words()}, {"blob": self.blob()}]) | self.some(mimeType="text/plain") | self.meta()

    def block(self, kind):
        uri = self.random.choice(self.uris)
        members = {
            "text": {"text": self.words()},
            "image": {"data": self.blob(), "mimeType": "image/png"},
            "audio": {"data": self.blob(), "mimeType": "audio/wav"},
            "resource": {"resource": self.contents(uri)},
            "resource_link": self.entry("link") | {"uri": uri},
        }
        return {"type": kind} | members[kind] | self.annotations() | self.meta()

    def blocks(self, has_all_kinds=False):
        kinds = self.random.sample(self.kinds, len(self.kinds)) if has_all_kinds else self.random.choices(self.kinds, k=self.random.randrange(4))
        return [self.block(kind) for kind in kinds]

    def call(self, tool, has_all_kinds):
        structured = {"structuredContent": self.data()} if "outputSchema" in tool else self.some("2025-06-18", structuredContent=self.data())
        return {"content": self.blocks(has_all_kinds)} | structured | self.some(isError=self.random.random() < 0.5) | self.meta("2024-11-05")

    def messages(self):
        messages = [{"role": self.random.choice(["user", "assistant"]), "content": block} for block in self.blocks()]
        return {"messages": messages} | self.some(description=self.words())

    def read(self, uri):
        """Its first part names the server, so that no other server has the same result."""
        others = [self.contents(other) for other in self.random.sample(self.uris, self.random.randrange(3))]
        return {"contents": [{"uri": uri, "text": f"{self.name} has {uri}"}, *others]}
