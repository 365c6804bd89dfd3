"""One trace shows a call from the client through the node to its upstream. Client and upstreams are those of the official
Python SDK, which make their own spans; one collector gets the spans of all."""

import asyncio
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import trustme
from mcp import Client
from node import call_tool, request, tool_request, wait_for
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from otlp import Collector, attributes

UPSTREAM = str(Path(__file__).parent / "python" / "upstream_server.py")
SERVER, CLIENT = 2, 3  # Kinds of spans in the protocol.
QUICK = {"OTEL_BSP_SCHEDULE_DELAY": "100", "OTEL_METRIC_EXPORT_INTERVAL": "200"}


@pytest.fixture(scope="module")
def collector():
    collector = Collector()
    provider = TracerProvider(resource=Resource.create({"service.name": "client"}))
    provider.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter(f"{collector.url}/v1/traces")))
    trace.set_tracer_provider(provider)
    yield collector
    collector.stop()


@pytest.fixture(scope="module")
def web(collector):
    """The URL of an upstream that makes its own spans."""
    environment = os.environ | {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url, "OTEL_SERVICE_NAME": "web"}
    words = [sys.executable, UPSTREAM, "--transport", "http"]
    with subprocess.Popen(words, env=environment, stdout=subprocess.PIPE, text=True) as process:
        yield process.stdout.readline().strip()
        process.kill()


def upstreams(collector, web):
    exported = f'{{ OTEL_EXPORTER_OTLP_ENDPOINT = "{collector.url}", OTEL_SERVICE_NAME = "process" }}'
    process = f"command = {json.dumps(sys.executable)}\nargs = {json.dumps([UPSTREAM, '--transport', 'stdio'])}\nenv = {exported}"
    return f'[[upstream]]\nname = "process"\n{process}\n[[upstream]]\nname = "web"\nurl = "{web}"\n'


@pytest.mark.parametrize("mode", ["legacy", "auto"])
def test_client_node_and_upstream_are_in_one_trace(mode, collector, web, new_node, tmp_path):
    config = tmp_path / "cluster.toml"
    collector.spans.clear()
    # The configuration names the collector, or the variables that all programs with OpenTelemetry have.
    if mode == "legacy":
        service, environment = "erlmcp", QUICK
        config.write_text(f'[telemetry]\notlp_endpoint = "{collector.url}"\n\n{upstreams(collector, web)}')
    else:
        service, environment = "gateway", QUICK | {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url, "OTEL_SERVICE_NAME": "gateway"}
        config.write_text(upstreams(collector, web))
    node = new_node(config=config, extra_environment=environment)
    node.init()
    node.start().wait_ready()
    wait_for("the node has found the collector", lambda: "sending traces" in node.log_text())

    async def call():
        async with Client(f"{node.url}/mcp", mode=mode) as client:
            assert not (await client.call_tool("process__add", {"a": 1, "b": 2})).is_error
            assert not (await client.call_tool("web__repeat", {"text": "x", "times": 2})).is_error

    asyncio.run(call())
    for upstream, tool in (("process", "process__add"), ("web", "web__repeat")):
        spans = wait_for("four spans", lambda tool=tool: len(found := collector.of_call(tool)) == 4 and found)
        way = [("client", CLIENT), (service, SERVER), (service, CLIENT), (upstream, SERVER)]
        for above, below in zip(way, way[1:], strict=False):
            assert spans[below].parent_span_id == spans[above].span_id, (above, below, spans)
        seen = attributes(spans[service, SERVER])
        assert seen["gen_ai.tool.name"] == tool and seen["mcp.method.name"] == "tools/call", seen
        assert not any("argument" in name for name in seen), "what clients send is not recorded"
    # Other requests are traced too, but no stream that stays open.
    wait_for("a span of the list", lambda: [span for by, span in collector.spans if by == service and span.name == "tools/list"])
    assert not [span for by, span in collector.spans if by == service and "listen" in span.name]

    # The metrics arrive at the same collector, with the values that Prometheus reads.
    _, _, text = request(f"{node.url}/metrics")
    calls = re.search(r'^mcp_server_operation_duration_seconds_count{mcp_method_name="tools/call"} (\d+)$', text.decode(), re.MULTILINE)
    sent = lambda: collector.metrics["mcp.server.operation.duration"]["tools/call",].count
    wait_for("the same number of calls", lambda: sent() == int(calls[1]) == 2)


TRACE = "0af7651916cd43dd8448eb211c80319c"
BAD = [
    {"traceparent": f"00-{TRACE}-b7ad6b71692033-01"},
    {"traceparent": f"00-{TRACE}-0000000000000000-01"},
    {"traceparent": f"00-{'0' * 32}-b7ad6b7169203331-01"},
    {"traceparent": f"00-{TRACE.upper()}-B7AD6B7169203331-01"},
    {"traceparent": f"ff-{TRACE}-b7ad6b7169203331-01"},
    {"traceparent": "", "tracestate": "a=" + "x" * 10_000},
    {"traceparent": "?", "tracestate": ",".join(f"k{n}=v" for n in range(100))},
]


def test_errors_headers_and_bad_contexts(collector, web, new_node, tmp_path):
    """The ways in which a span ends, and what clients send beside it."""
    config = tmp_path / "cluster.toml"
    config.write_text(f'[telemetry]\ntrace_sample_ratio = 0.0\n[[upstream]]\nname = "web"\nurl = "{web}"\n')
    environment = QUICK | {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url, "ERLMCP_TELEMETRY_FORMAT": "json", "ERLMCP_LOG": "debug"}
    node = new_node(config=config, extra_environment=environment | {"ERLMCP_HTTP_REQUEST_TIMEOUT_MS": "10000"})
    node.init()
    node.start().wait_ready()
    wait_for("the node has found the collector", lambda: "sending traces" in node.log_text())

    def call(tool, arguments, meta, **more):
        body, headers = tool_request(tool, arguments)
        body = json.loads(body)
        body["params"]["_meta"] |= meta
        return json.loads(request(f"{node.url}/mcp", body, headers | more)[2])

    for context in BAD:
        received = json.loads(call("context", {}, context)["result"]["content"][0]["text"])
        assert {name: received.get(name) for name in context} == context, "the upstream gets what the client sent"
    # Only clients that ask for it are traced here, so the spans are known.
    collector.spans.clear()
    parent = lambda trace, span="b7ad6b7169203331": f"00-{trace}-{span}-01"
    traces = {name: f"{number:032x}" for number, name in enumerate(["tool_error", "timeout", "-32602", "header", "both"], 1)}
    assert call("fail", {"why": "x"}, {"traceparent": parent(traces["tool_error"])})["result"]["isError"]
    assert "error" in call("sleep", {"seconds": 3600}, {"traceparent": parent(traces["timeout"])})
    assert "error" in call("no such tool", {}, {"traceparent": parent(traces["-32602"])})
    assert "result" in call("add", {"a": 1, "b": 1}, {}, traceparent=parent(traces["header"]))
    assert "result" in call("add", {"a": 1, "b": 1}, {"traceparent": parent(traces["both"])}, traceparent=parent("f" * 32))


    def requests():
        spans = {span.trace_id.hex(): span for service, span in collector.spans if service == "erlmcp" and span.kind == SERVER}
        return {name: spans[trace] for name, trace in traces.items()}

    spans = wait_for("five requests in traces", requests)
    for error in ("tool_error", "timeout", "-32602"):
        assert attributes(spans[error]).get("error.type") == error
    assert "error.type" not in attributes(spans["header"]) and not spans["header"].links
    assert [link.trace_id.hex() for link in spans["both"].links] == ["f" * 32]
    failed = [json.loads(line) for line in node.log_text().splitlines() if "a request failed" in line]
    assert [line["span"]["trace_id"] for line in failed] == [traces["timeout"], traces["-32602"]]


def test_each_variable_has_its_effect(new_node, tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "authority.pem")
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    collector, secure = Collector(), Collector(certificate=tmp_path / "server.pem")
    own = {
        "OTEL_EXPORTER_OTLP_ENDPOINT": collector.url,
        "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": f"{collector.url}/own/path",
        "OTEL_EXPORTER_OTLP_HEADERS": "api-key=a%20secret",
        "OTEL_EXPORTER_OTLP_METRICS_HEADERS": "team=m",
        "OTEL_EXPORTER_OTLP_TRACES_COMPRESSION": "gzip",
        "OTEL_RESOURCE_ATTRIBUTES": "service.name=by-attribute",
        "OTEL_TRACES_SAMPLER": "always_on",
        "OTEL_BSP_MAX_EXPORT_BATCH_SIZE": "1",
    }
    silent = {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url, "OTEL_TRACES_SAMPLER": "always_on"}
    ways = {
        "own": own,
        "no_traces": silent | {"OTEL_TRACES_EXPORTER": "none", "OTEL_SERVICE_NAME": "no_traces"},
        "no_metrics": silent | {"OTEL_METRICS_EXPORTER": "none", "OTEL_SERVICE_NAME": "no_metrics"},
        "off": silent | {"OTEL_SDK_DISABLED": "true", "OTEL_SERVICE_NAME": "off"},
        "https": {"OTEL_EXPORTER_OTLP_ENDPOINT": secure.url, "OTEL_EXPORTER_OTLP_CERTIFICATE": str(tmp_path / "authority.pem")},
        "grpc": {"OTEL_EXPORTER_OTLP_ENDPOINT": "localhost:4317"},
    }
    nodes = {}
    for name, environment in ways.items():
        directory = tmp_path / name
        directory.mkdir()
        nodes[name] = node = new_node(directory=directory, extra_environment=QUICK | environment)
        node.init()
        node.start()
    for node in nodes.values():
        node.wait_ready()
    for name in ("own", "no_metrics", "https"):
        wait_for(f"{name} has found the collector", lambda name=name: "sending traces" in nodes[name].log_text())
    # A client that wants no trace decides nothing with this sampler.
    unwanted = {"traceparent": f"00-{TRACE}-b7ad6b7169203331-00"}
    for node in nodes.values():
        for _ in range(3):
            call_tool(node.url, "echo", {"text": "x"})
        body, headers = tool_request("echo", {"text": "x"})
        assert request(f"{node.url}/mcp", body.encode(), headers | unwanted)[0] == 200
    # The last data is sent when a node stops.
    for node in nodes.values():
        assert node.stop() == 0
    services = [service for service, span in collector.spans if span.name == "tools/call echo"]
    assert sorted(services) == ["by-attribute"] * 4 + ["no_metrics"] * 4
    by_path = {}
    for path, headers in collector.requests:
        by_path.setdefault(path, []).append({name.lower(): value for name, value in headers.items()})
    own_traces = by_path["/own/path"]
    assert len(own_traces) == 4 and {one["api-key"] for one in own_traces} == {"a secret"}
    assert {one.get("content-encoding") for one in own_traces} == {"gzip"}
    metrics = by_path["/v1/metrics"]
    assert {(one.get("team"), one.get("api-key")) for one in metrics} == {("m", None), (None, None)}
    assert "must look like http://localhost:4318" in nodes["grpc"].log_text()
    shown = nodes["own"].run("config", "show", "telemetry").stdout
    assert f'"{collector.url}"' in shown and "OTEL_EXPORTER_OTLP_HEADERS" in shown and "secret" not in shown, shown
    assert secure.metrics["erlmcp_messages_received_total"]
    collector.stop()
    secure.stop()
