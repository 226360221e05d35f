"""Tests that a client's connection and its connection to the server end together."""

import signal
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection

from laboratory.wait import block_until
from tests.proxy.resources.peers import OK, accept, ask, read_until, request
from tests.proxy.resources.rig import allow, each_tested_envoy  # noqa: F401

HEADERS, RST_STREAM, GOAWAY = 1, 3, 7
REFUSED_STREAM = bytes([0, 0, 0, 7])
CALL = [(":method", "POST"), (":scheme", "http"), (":authority", "a"), (":path", "/a/b")]


@pytest.fixture
def stack(rig, port):
    rig.apply(port, allow())
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def pair(rig, port, listening, stack):
    """Return a function that sends bytes on a new connection, and returns both of its ends."""

    def connect(data=None, version=4):
        client = stack.enter_context(rig.connect(port, version))
        client.sendall(data or request())
        return client, stack.enter_context(accept(listening))

    return connect


def answer(client, server):
    assert read_until(server)
    server.sendall(OK)
    assert read_until(client).startswith(b"HTTP/1.1 200")


def read_all(connection):
    with connection.makefile("rb") as stream:
        return stream.read()


def abort(connection):
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


def frames_until(connection, *kinds):
    """Return the payloads of HTTP/2 frames by their type, up to one of these types."""
    found = {}
    with connection.makefile("rb", 0) as stream:
        while not found.keys() & kinds:
            header = b"".join(stream.read(1) for _ in range(9))
            found[header[3]] = b"".join(stream.read(1) for _ in range(int.from_bytes(header[:3])))
    return found


def call(session, stream=1, kind="application/grpc"):
    if stream == 1:
        session.initiate_connection()
    session.send_headers(stream, [*CALL, ("content-type", kind)], end_stream=True)
    return session.data_to_send()


def receive_call(server):
    session = H2Connection(H2Configuration(client_side=False))
    session.initiate_connection()
    while not session.streams:
        session.receive_data(server.recv(65536))
    return session


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("closing", [0, 1], ids=["client", "server"])
@pytest.mark.parametrize("close", [socket.socket.close, abort])
def test_closing_idle_proxied_connection_closes_only_its_other_side(rig, port, pair, version, closing, close):
    pairs = []
    for _ in range(4):
        pairs.append(pair(version=version))
        answer(*pairs[-1])
    while pairs:
        ends = pairs.pop(len(pairs) // 2)
        close(ends[closing])
        assert read_until(ends[1 - closing]) == b""
        ends[1 - closing].close()
        for client, server in pairs:
            client.sendall(request())
            answer(client, server)
    block_until(lambda: "envoy" not in rig.run(rig.proxy, "ss", "-Htnp", f"sport = {port} or dport = {port}"))


def test_concurrent_envoy_clients_keep_separate_upstream_connections(rig, port, listening, stack):
    clients = [stack.enter_context(rig.connect(port)) for _ in range(40)]
    rig.envoy.send_signal(signal.SIGSTOP)
    for number, client in enumerate(clients):
        client.sendall(request(f"/{number}"))
    rig.envoy.send_signal(signal.SIGCONT)
    pairs = []
    for _ in clients:
        server = stack.enter_context(accept(listening))
        pairs.append((clients[int(server.recv(99, socket.MSG_PEEK).split()[1][1:])], server))
        answer(*pairs[-1])
    for client, server in pairs:
        client.sendall(request())
        answer(client, server)
        server.close()
        assert read_until(client) == b""


@pytest.mark.parametrize("close", [socket.socket.close, abort])
def test_envoy_invents_no_response_for_request_that_server_never_answers(rig, port, pair, close):
    client, server = pair()
    read_until(server)
    close(server)
    assert read_until(client) == b""
    assert [each.head.status for each in block_until(lambda: rig.logged(port))] == [0]


def test_envoy_forwards_503_from_server_that_closes_connection(pair):
    client, server = pair()
    read_until(server)
    server.sendall(OK.replace(b"200", b"503"))
    server.close()
    assert read_all(client).startswith(b"HTTP/1.1 503")


@pytest.mark.parametrize("count", [1, 3])
def test_server_can_respond_through_envoy_after_client_half_close(rig, port, listening, stack, count):
    client = stack.enter_context(rig.connect(port))
    client.send(request() * count, socket.MSG_MORE)
    client.shutdown(socket.SHUT_WR)
    with accept(listening) as server:
        for _ in range(count - 1):
            answer(client, server)
        assert read_all(server).startswith(b"GET")
        server.sendall(OK)
    assert read_all(client).startswith(b"HTTP/1.1 200")


def test_envoy_forwards_tcp_half_close_only_after_upload_data(pair):
    body = b"x" * 8_000_000
    client, server = pair(request(method="PUT", headers=[("Content-Length", len(body))]))
    with ThreadPoolExecutor() as pool:
        pool.submit(lambda: client.sendall(body) or client.shutdown(socket.SHUT_WR))
        time.sleep(0.3)
        assert read_all(server).endswith(b"\r\n\r\n" + body)


def test_denied_http_request_gets_403_after_client_half_close(rig, port):
    rig.apply(port, allow(method="PUT"))
    with rig.connect(port) as client:
        client.send(request(), socket.MSG_MORE)
        client.shutdown(socket.SHUT_WR)
        assert read_all(client).startswith(b"HTTP/1.1 403")


def test_denied_http_request_gets_403_while_still_uploading(rig, port):
    rig.apply(port, allow(method="GET"))
    with rig.connect(port) as client:
        client.sendall(request(method="PUT", headers=[("Content-Length", 20_000_000)]) + bytes(20_000_000))
        assert read_all(client).startswith(b"HTTP/1.1 403")


@pytest.mark.parametrize("header", [b"Connection: close\r\n", b""])
def test_envoy_forwards_early_response_while_client_still_uploads(pair, header):
    client, server = pair(request(method="PUT", headers=[("Content-Length", 20_000_000)]))
    read_until(server)
    server.sendall(b"HTTP/1.1 413 Too Large\r\n%sContent-Length: 0\r\n\r\n" % header)
    time.sleep(0.2)
    client.sendall(bytes(20_000_000))
    assert read_all(client).startswith(b"HTTP/1.1 413")


@pytest.mark.parametrize("header", [b"Connection: close\r\n", b""])
def test_envoy_delivers_full_body_to_paused_client_after_server_closes(rig, port, listening, stack, header):
    def serve(server, size):
        with server:
            read_until(server)
            server.sendall(b"HTTP/1.1 200 OK\r\n%sContent-Length: %d\r\n\r\n%s" % (header, size, bytes(size)))

    # With small socket buffers, the end of some of these bodies waits in Envoy's own buffer.
    usual = rig.run(rig.proxy, "sysctl", "-n", "net.ipv4.tcp_wmem").strip()
    stack.callback(rig.run, rig.proxy, "sysctl", f"net.ipv4.tcp_wmem={usual}")
    rig.run(rig.proxy, "sysctl", "net.ipv4.tcp_wmem=4096 16384 16384")
    clients = {size: stack.enter_context(rig.connect(port)) for size in range(60_000, 400_000, 10_000)}
    with ThreadPoolExecutor(len(clients)) as pool:
        for size, client in clients.items():
            client.sendall(request())
            pool.submit(serve, accept(listening), size)
        time.sleep(2)
        assert [read_all(client).count(0) for client in clients.values()] == list(clients)


def test_envoy_keeps_upstream_connection_of_idle_client(rig, port, server, stack):
    with rig.connect(port) as client:
        assert ask(client) == 200
        time.sleep(2)
        assert ask(client) == 200
    assert len(server.clients) == 1


def test_http2_client_gets_goaway_when_its_server_leaves(pair):
    client, server = pair(call(H2Connection()))
    session = receive_call(server)
    session.send_headers(1, [(":status", "200")], end_stream=True)
    session.close_connection()
    server.sendall(session.data_to_send())
    found = frames_until(client, GOAWAY)
    assert HEADERS in found
    assert RST_STREAM not in found


@pytest.mark.parametrize("kind", ["application/grpc", "text/plain"])
def test_http2_request_for_a_server_that_is_gone_is_refused(rig, port, stack, kind):
    client, session = stack.enter_context(rig.connect(port)), H2Connection()
    for stream in 1, 3, 5:
        client.sendall(call(session, stream, kind))
        assert frames_until(client, HEADERS)[RST_STREAM] == REFUSED_STREAM


@pytest.mark.parametrize("last_stream", [0, 1])
def test_http2_request_is_refused_only_if_the_server_has_not_processed_it(pair, last_stream):
    client, server = pair(call(H2Connection()))
    session = receive_call(server)
    session.close_connection(last_stream_id=last_stream)
    server.sendall(session.data_to_send())
    server.shutdown(socket.SHUT_WR)
    assert frames_until(client, HEADERS).get(RST_STREAM) == (None if last_stream else REFUSED_STREAM)
