"""gRPC and WebSocket servers and clients for a pair."""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import grpc
from websockets.sync.client import connect

from cilia.cli.localcluster.layout import netns_path
from cilia.runtime.net.netns import inside
from tests.cluster.differential import TIMEOUT_SECONDS
from tests.cluster.differential.application import listen
from tests.cluster.differential.pairs import Port
from tests.cluster.differential.programs import CLIENTS, Client
from tests.proxy.resources.test_programs import websocket_server


def _echo(message, call):
    call.set_trailing_metadata([each for each in call.invocation_metadata() if each.key == "trace-bin"])
    return message


def _chat(messages, _):
    yield from messages
    yield b"bye"


_METHODS = {
    "Echo": grpc.unary_unary_rpc_method_handler(_echo),
    "Fail": grpc.unary_unary_rpc_method_handler(lambda _, call: call.abort(grpc.StatusCode.NOT_FOUND, "no café")),
    "Deadline": grpc.unary_unary_rpc_method_handler(lambda _, call: b"%.0f h" % (call.time_remaining() / 3600)),
    "Chat": grpc.stream_stream_rpc_method_handler(_chat),
}


@contextmanager
def grpc_server(pair):
    with ThreadPoolExecutor(4) as threads:
        server = grpc.server(threads, [grpc.method_handlers_generic_handler("Shop", _METHODS)])
        with inside(netns_path(pair.server.network)):
            for address in (pair.server.ipv4, f"[{pair.server.ipv6}]"):
                server.add_insecure_port(f"{address}:{Port.GRPC}")
        server.start()
        try:
            yield server
        finally:
            server.stop(0).wait()


def grpc_client(pair):
    return Client(sys.executable, CLIENTS / "channel.py", f"{pair.host}:{Port.GRPC}")


@contextmanager
def websocket(pair):
    """Start an echo server, and yield a connection to it that sends no pings of its own."""
    with ExitStack() as stack:
        for address in pair.server.addresses:
            stack.enter_context(websocket_server(listen(pair.server, address, Port.WEBSOCKET)))
        tcp = stack.enter_context(pair.connect(Port.WEBSOCKET))
        tcp.settimeout(None)
        timeouts = {"open_timeout": TIMEOUT_SECONDS, "close_timeout": TIMEOUT_SECONDS, "ping_interval": None}
        yield stack.enter_context(connect(f"ws://{pair.host}/chat", sock=tcp, **timeouts))


def exchange(connection, message):
    connection.send(message)
    return connection.recv(TIMEOUT_SECONDS)
