"""curl, h2load, grpcurl, nginx, gRPC and WebSockets through Envoy."""

import queue
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import grpc
import pytest
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect
from websockets.sync.server import serve

from cilia.contracts.layer7 import HttpRule, Layer7Rule, Unmatched
from cilia.runtime.net.netns import inside
from laboratory.programs.envoy import grpcurl_path
from laboratory.programs.nginx import nginx_command
from laboratory.wait import block_until
from tests.proxy.resources.certificates import CA, context, handshake
from tests.proxy.resources.peers import accept, read_until, request
from tests.proxy.resources.rig import SERVER, allow

PROTO = """syntax = "proto3"; message Text { string text = 1; }
service Echo { rpc Chat(stream Text) returns (stream Text); rpc Admin(Text) returns (Text); }"""
DEFAULT_TIMEOUT_SECONDS = 15


def start_nginx(rig, port, *, http2=False):
    rig.spawn(rig.server, *nginx_command(rig.directory, [port], http2=http2))
    block_until(lambda: rig.run(rig.server, "ss", "-Hltn", f"sport = {port}"))
    return f"http://{SERVER[4]}:{port}"


@contextmanager
def grpc_server(rig, port, gate, secret=None):
    """Echo each message after taking an item from ``gate``."""

    def chat(messages, call):
        call.set_trailing_metadata([("farewell", "bye")])
        return (each for each in messages if gate.get(timeout=120))

    handler = grpc.method_handlers_generic_handler("Echo", {"Chat": grpc.stream_stream_rpc_method_handler(chat)})
    server = grpc.server(ThreadPoolExecutor(2), [handler])
    with inside(rig.server):
        if secret:
            server.add_secure_port(
                f"[::]:{port}", grpc.ssl_server_credentials([(secret["tls.key"], secret["tls.crt"])])
            )
        else:
            server.add_insecure_port(f"[::]:{port}")
    server.start()
    try:
        yield
    finally:
        server.stop(0).wait()


@contextmanager
def websocket_server(listening):
    def echo(peer):
        for message in peer:
            peer.send(message)

    with serve(echo, sock=listening, ping_interval=None) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield


def grpcurl(rig, port, method, *options, data="{}"):
    (rig.directory / "echo.proto").write_text(PROTO)
    command = (grpcurl_path(), "-v", "-import-path", rig.directory, "-proto", "echo.proto", "-d", data, *options)
    return rig.run(rig.client, *command, f"{SERVER[4]}:{port}", f"Echo/{method}", check=False)


@pytest.mark.parametrize("version", ["--http1.0", "--http1.1", "--http2", "--http2-prior-knowledge"])
def test_alternate_path_encodings_cannot_reach_forbidden_path(rig, port, version):
    rig.apply(port, allow(path="/public/.*"))
    url = start_nginx(rig, port, http2=version.endswith("knowledge"))
    expected = {
        "//public/./a/../%62": "/public/b 200",
        "/public/..%2fadmin": " 307",
        "/public/%2e%2e;/admin": " 400",
        **{f"/public{up}admin": "Access denied\n 403" for up in ("/../", "/%2e%2e/", "\\..\\", "/..;/")},
    }
    curl = ("curl", "-s", "--noproxy", "*", "--path-as-is", "-w", " %{http_code}", version)
    assert {path: rig.run(rig.client, *curl, url + path) for path in expected} == expected
    block_until(lambda: {"/admin", "/public/b"} <= {each.path for each in rig.logged(port)})


@pytest.mark.parametrize(
    ("path", "options"),
    [("/", ("--h1", "-H", "Connection: close")), ("/last", ("--h1",)), ("/", ("-m", 10))],
    ids=["client closes", "server closes", "http2"],
)
def test_envoy_serves_20000_requests_of_one_client_without_failure(rig, port, path, options):
    rig.apply(port, allow(method="GET"))
    url = start_nginx(rig, port, http2="--h1" not in options)
    assert "20000 2xx" in rig.run(rig.client, "h2load", "-n", 20000, "-c", 16, *options, url + path)


def test_grpc_works_through_tls_termination_and_origination(rig, port):
    rule = Layer7Rule(http=(HttpRule("POST", "/Echo/Chat"),), terminating=context("own"), originating=context("ca"))
    rig.apply(port, rule, secrets={"ns/own": CA.issue("a.test"), "ns/ca": CA.trust})
    gate, options = queue.Queue(), ("-insecure", "-authority", "a.test")
    gate.put(True)
    with grpc_server(rig, port, gate, CA.issue("a.test")):
        assert "farewell: bye" in grpcurl(rig, port, "Chat", *options)
        assert "Code: PermissionDenied" in grpcurl(rig, port, "Admin", *options)


def test_idle_proxied_streams_survive_envoy_default_timeout_and_config_changes(rig, port, listening):
    sockets, calls, gate = port + 10_000, port + 20_000, queue.Queue()

    def configure(cookie, unmatched):
        rule = Layer7Rule(cookie, http=(HttpRule(path=f"/chat|/{cookie}"),), terminating=context("own"))
        rig.add(sockets, rule, unmatched=unmatched, secrets={"ns/own": CA.issue("a.test")})
        rig.add(calls, allow(cookie=cookie, path="/Echo/Chat"), unmatched=unmatched)
        rig.apply(port, allow(cookie=cookie), unmatched=unmatched)

    def open_websocket(path):
        return connect(f"ws://a.test{path}", sock=handshake(rig.connect(sockets), "a.test"), ping_interval=None)

    configure(1, Unmatched.DENY)
    with ExitStack() as stack, ThreadPoolExecutor() as pool, grpc_server(rig, calls, gate), rig.connect(port) as events:
        stack.enter_context(websocket_server(rig.listen(sockets)))
        with pytest.raises(InvalidStatus, match="403"):
            stack.enter_context(open_websocket("/admin"))
        websocket = stack.enter_context(open_websocket("/chat"))
        gate.put(True)
        call = pool.submit(grpcurl, rig, calls, "Chat", "-plaintext", data='{"text": "early"} {"text": "late"}')
        block_until(gate.empty)
        events.sendall(request())
        source = stack.enter_context(accept(listening))
        source.sendall(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
        for cookie, unmatched in enumerate(reversed(Unmatched), 2):
            configure(cookie, unmatched)
        time.sleep(DEFAULT_TIMEOUT_SECONDS + 1)
        gate.put(True)
        source.sendall(b"data: late\n\n")
        websocket.send("late")
        assert websocket.recv(20) == "late"
        assert read_until(events, b"\n\n").endswith(b"data: late\n\n")
        assert all(text in call.result() for text in ("early", "late", "farewell: bye"))
