"""Tuning keys, as the kernel shows their effect on a running node."""

import re
import socket
import subprocess
from pathlib import Path

import pytest
from crowd import TCP_OFFSET
from node import wait_for

BUFFER_BYTES_MAX = 268_435_456


def started(new_node, environment, **words):
    node = new_node(extra_environment=environment, **words)
    node.init()
    return node.start().wait_ready()


def accepted_buffers(port):
    """Receive and send buffer at the node's end of a new connection."""
    with socket.create_connection(("127.0.0.1", port)) as client:
        command = ["ss", "-tmnH", f"sport = :{port} and dport = :{client.getsockname()[1]}"]
        found = wait_for("the socket", lambda: re.search(r"rb(\d+),t\d+,tb(\d+)", subprocess.check_output(command, text=True)))
        return int(found[1]), int(found[2])


def test_both_client_ports_use_the_socket_buffer_size(new_node):
    node = started(new_node, {"ERLMCP_CONNECTIONS_SOCKET_BUFFER_BYTES": "50000"})
    # Linux reports twice the size.
    assert accepted_buffers(node.base) == accepted_buffers(node.base + TCP_OFFSET) == (100_000, 100_000)
    assert "socket_buffer_bytes" not in node.log_text()


def test_a_capped_socket_buffer_is_logged_once_with_the_sysctls_to_raise(new_node):
    caps = {name: int(Path(f"/proc/sys/net/core/{name}").read_text()) for name in ("rmem_max", "wmem_max")}
    if max(caps.values()) >= BUFFER_BYTES_MAX:
        pytest.skip("this kernel allows every size")
    node = started(new_node, {"ERLMCP_CONNECTIONS_SOCKET_BUFFER_BYTES": str(BUFFER_BYTES_MAX)})
    (line,) = (line for line in node.log_text().splitlines() if "socket_buffer_bytes" in line)
    assert "WARN" in line and all(f"net.core.{name} from {cap} to {BUFFER_BYTES_MAX}" in line for name, cap in caps.items()), line
