"""Tests that Envoy is transparent to a client and a server whose traffic is allowed."""

from contextlib import ExitStack

import pytest
from h2.connection import H2Connection

from laboratory.wait import block_until
from tests.proxy.resources.peers import OK, accept, read_until, request, status
from tests.proxy.resources.rig import CLIENT, allow

ADDED = [("x-forwarded-proto", "http")]


@pytest.fixture(autouse=True)
def allow_everything(rig, port):
    rig.apply(port, allow())


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("egress", [False, True])
def test_envoy_upstream_socket_has_client_ip_and_only_on_ingress_an_fwmark(rig, port, listening, version, egress):
    rig.apply(port, allow(), egress=egress)
    with rig.connect(port, version) as client:
        client.sendall(request())
        with accept(listening) as server:
            assert server.getpeername()[0].removeprefix("::ffff:") == CLIENT[version]
            command = ("ss", "-Htneo", f"sport = {port} or dport = {port}")
            block_until(lambda: rig.run(rig.proxy, *command).count("keepalive") == 2)
            assert rig.run(rig.proxy, *command).count("fwmark:0x1 ") == (not egress)


def test_envoy_preserves_http_header_case_order_and_values(rig, port, server):
    names = ("X-miXed", "under_score", "x-envoy-retry-on", "X-Request-Id", "X-Forwarded-For")
    headers = [
        *((name, "10.9.9.9") for name in names),
        ("X-Forwarded-Proto", "https"),
        ("Cookie", "a"),
        ("Cookie", "b"),
    ]
    server.answer = b"HTTP/1.1 200 Fine\r\nSERVER: mine\r\nDate: now\r\nContent-Length: 0\r\n\r\n"
    with rig.connect(port) as client:
        client.sendall(request(headers=headers))
        assert read_until(client) == server.answer
    assert server.requests == [request(headers=headers)]


def test_many_large_headers_pass_envoy_in_both_directions(rig, port, server):
    headers = [(f"X-{number}", "a" * 300) for number in range(300)]
    server.answer = OK[:-2] + request(headers=headers).split(b"\r\n", 2)[2]
    assert status(rig, port, headers=headers) == 200
    assert server.requests == [request(headers=headers + ADDED)]


def test_envoy_forwards_http_1_0_and_nonstandard_methods(rig, port, server):
    with rig.connect(port) as client:
        client.sendall(b"LIST / HTTP/1.0\r\n\r\n")
        assert read_until(client).startswith(b"HTTP/1.0 200")


@pytest.mark.parametrize(("answer", "expected"), [(OK.replace(b"200", b"500"), 500), (b"", 0)])
def test_envoy_does_not_retry_failed_request_even_if_client_asks(rig, port, server, answer, expected):
    server.answer = answer
    headers = [("x-envoy-retry-on", "5xx"), ("x-cilia-proxy-retry-on", "5xx")]
    assert status(rig, port, method="POST", headers=headers) == expected
    assert len(server.requests) == 1


@pytest.mark.parametrize("answer", [OK[:-2] + b"Connection: Close\r\n\r\n", b"", None])
def test_envoy_client_connection_is_closed_when_server_closes_or_is_down(rig, port, listening, answer):
    target = port + 10_000 if answer is None else port
    rig.apply(target, allow())
    with rig.connect(target) as client:
        client.sendall(request())
        if answer is not None:
            with accept(listening) as server:
                read_until(server)
                server.sendall(answer)
        received = read_until(client, b"the end")
        assert b"connection: close" in received.lower() if answer else received == b""


def test_grpc_client_gets_goaway_when_the_server_is_gone(rig, port):
    session = H2Connection()
    session.initiate_connection()
    target = {":method": "POST", ":scheme": "http", ":authority": "a", ":path": "/a/b"}
    session.send_headers(1, [*target.items(), ("content-type", "application/grpc")], end_stream=True)
    goaway = bytes.fromhex("000008 07 00 00000000")
    with rig.connect(port) as client:
        client.sendall(session.data_to_send())
        assert read_until(client, goaway).endswith(goaway)


def test_envoy_forwards_100_continue_and_http_trailers(rig, port, listening):
    body = b"1\r\na\r\n0\r\nsum: 1\r\n\r\n"
    with rig.connect(port) as client:
        client.sendall(request(method="PUT", headers=[("Expect", "100-continue"), ("Transfer-Encoding", "chunked")]))
        with accept(listening) as server:
            assert b"Expect: 100-continue" in read_until(server)
            server.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")
            assert read_until(client).startswith(b"HTTP/1.1 100")
            client.sendall(body)
            assert read_until(server) == body
            server.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + body)
            assert read_until(client).startswith(b"HTTP/1.1 200")
            assert read_until(client) == body


@pytest.mark.usefixtures("many_files")
def test_concurrent_http_requests_can_exceed_envoy_default_limit(rig, port, listening):
    with ExitStack() as stack:
        for _ in range(1100):
            stack.enter_context(rig.connect(port)).sendall(request())
            assert stack.enter_context(accept(listening)).recv(3) == b"GET"
