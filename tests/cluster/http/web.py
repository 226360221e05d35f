"""Policies, a blocking HTTP client and a threaded server."""

import json
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler
from threading import Event, Thread
from typing import NamedTuple

from cilia.kernel.reach.sockets import listen

PORT = 8080
PUBLIC = {"path": "/public.*"}
SECONDS = 10


def policy(direction, *http, peers=None, port=PORT, name="", annotations=None, spec=None, **fields):
    """Return a policy for `app: web` (ingress) or `app: client` (egress). Policies can be added."""
    subject, peer, key = (
        ("web", "client", "fromEndpoints") if direction == "ingress" else ("client", "web", "toEndpoints")
    )
    ports = {"ports": [{"port": str(port), "protocol": "TCP"}], **({"rules": {"http": http}} if http else {}), **fields}
    rule = {**({key: [{"matchLabels": {"app": peer}}]} if peers is None else peers), "toPorts": [ports]}
    document = {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": name or direction, "namespace": "shop", "annotations": annotations or {}},
        "spec": {"endpointSelector": {"matchLabels": {"app": subject}}, direction: [rule], **(spec or {})},
    }
    return f"---\n{json.dumps(document)}\n"


class Seen(NamedTuple):
    source: str
    port: int
    method: str
    path: str
    headers: dict


class _Echo(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        source, port, *_ = self.client_address
        self.server.append(Seen(source.removeprefix("::ffff:"), port, self.command, self.path, dict(self.headers)))
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response_only(int(self.headers.get("X-Status", 200)))
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_HEAD = do_POST = do_PUT = do_DELETE = do_GET  # noqa: N815


@contextmanager
def serving(machine, port=PORT, tls=None):
    """Answer each request with its own body, and 200 or its X-Status. Yields the requests."""
    seen, accepted = [], []

    def answer(connection, address):
        with suppress(OSError), tls.wrap_socket(connection, server_side=True) if tls else connection as stream:
            accepted.append(stream)
            _Echo(stream, address, seen)

    def accept():
        with suppress(OSError):
            while True:
                Thread(target=answer, args=listener.accept(), daemon=True).start()

    with listen(machine, port, socket.SOCK_STREAM) as listener:
        listener.setblocking(True)
        (thread := Thread(target=accept, daemon=True)).start()
        try:
            yield seen
        finally:
            for each in (listener, *accepted):
                with suppress(OSError):
                    each.shutdown(socket.SHUT_RDWR)
            thread.join()


class Connection(HTTPConnection):
    """One TCP connection, which is never opened again."""

    auto_open = False

    def status(self, path="/public", method="GET", headers=None, body=None):
        self.request(method, path, body, headers or {})
        with self.getresponse() as response:
            self.body = response.read()
            return response.status


@contextmanager
def connect(machine, address, port=PORT, *, source_port=0, seconds=SECONDS):
    with closing(Connection(address, port)) as connection:
        connection.sock = opened = machine.open_socket(socket.SOCK_STREAM, to=address)
        opened.settimeout(seconds)
        if source_port:
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            opened.bind(("", source_port))
        opened.connect((address, port))
        yield connection


def status(machine, address, path="/public", method="GET", *, port=PORT, headers=None, seconds=SECONDS):
    """Return the status of a request on a new connection, or "reset" or "dropped"."""
    try:
        with connect(machine, address, port, seconds=seconds) as connection:
            return connection.status(path, method, headers)
    except ConnectionError:
        return "reset"
    except TimeoutError:
        return "dropped"


def assert_filtered(machine, address, port=PORT):
    """Check the rule PUBLIC on one connection, with a body that needs many full segments."""
    body = bytes(range(256)) * 1024
    with connect(machine, address, port) as connection:
        assert connection.status("/admin") == 403, address
        assert (connection.status("/public", "POST", body=body), connection.body == body) == (200, True), address


@contextmanager
def no_failed_request(client, server, *, port=PORT, on_one_connection=True):
    """Send allowed and denied requests on new connections, and on an old one."""
    done = Event()

    def ask(old):
        is_last = False
        while not is_last:
            is_last = done.wait(0.01)
            found = status(client, server.ipv6, port=port), status(client, server.ipv4, "/admin", port=port)
            assert found == (200, 403), found
            assert not on_one_connection or [old.status(), old.status("/admin")] == [200, 403]

    with connect(client, server.ipv4, port) as old, ThreadPoolExecutor() as threads:
        if not on_one_connection:
            old.close()
        asking = threads.submit(ask, old)
        try:
            yield
        finally:
            done.set()
        asking.result()
