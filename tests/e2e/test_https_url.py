"""The command line reaches a node through a proxy that ends TLS, and refuses a certificate that it cannot trust."""

import contextlib
import json
import socket
import ssl
import threading

import pytest
import trustme


@pytest.fixture
def behind_tls(new_node, tmp_path):
    """(node, port of a TLS proxy in front of it); the proxy's private CA is in ca.pem."""
    node = new_node()
    node.init()
    node.start().wait_ready()
    ca, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.cert_pem.write_to_path(tmp_path / "ca.pem")
    ca.issue_cert("localhost").configure_cert(context)

    def copy(source, target):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                target.sendall(data)

    def accept(listener):
        while listener.fileno() >= 0:
            with contextlib.suppress(OSError):
                client = context.wrap_socket(listener.accept()[0], server_side=True)
                server = socket.create_connection(("127.0.0.1", node.base))
                for ends in ((client, server), (server, client)):
                    threading.Thread(target=copy, args=ends, daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, args=(listener,), daemon=True).start()
        yield node, listener.getsockname()[1]


def test_status_and_admin_requests_work_over_https_only_with_a_trusted_certificate(behind_tls, tmp_path):
    node, port = behind_tls
    url = f"https://localhost:{port}"
    done = node.run("status", "--wait", "3600", "--url", url)
    assert done.returncode == 1 and "UnknownIssuer" in done.stderr and "SSL_CERT_FILE" in done.stderr, done

    # A proxy of the environment must not see the token.
    node.extra_environment = {"SSL_CERT_FILE": str(tmp_path / "ca.pem"), "HTTPS_PROXY": "http://127.0.0.1:1", "NO_PROXY": ""}
    token = ("--token-file", str(tmp_path / "data" / "cluster1" / "admin.token"))
    assert node.run("quota", "set", "--connections", "77", "--url", url, *token).returncode == 0
    assert json.loads(node.run("status", "--json", "--url", url).stdout)["connections"]["limit"] == 77

    done = node.run("status", "--url", f"https://127.0.0.1:{port}")
    assert done.returncode == 1 and "not valid for name" in done.stderr and "SSL_CERT_FILE" not in done.stderr, done
