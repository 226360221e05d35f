"""A threaded HTTP/1.1 server that shows what it receives, and responds as the client asks."""

import json
import socket
import struct
from base64 import b64decode, b64encode
from collections import Counter
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler
from threading import Condition, Thread

from cilia.cli.localcluster.layout import netns_path
from cilia.runtime.net.netns import inside
from tests.cluster.differential import TIMEOUT_SECONDS

POOL_SIZE = 4
_NTLM_CHALLENGE = b"NTLMSSP\0" + struct.pack("<I8xI", 2, 0x202) + b"12345678"


def listen(machine, address, port):
    with inside(netns_path(machine.network)):
        return socket.create_server((address, port), family=socket.AF_INET6 if ":" in address else socket.AF_INET)


class Application(ExitStack):
    """``events`` counts the requests by target, and the events that handlers and tests add."""

    def __init__(self):
        super().__init__()
        self.events, self._changed = Counter(), Condition()

    def add(self, event):
        with self._changed:
            self.events[event] += 1
            self._changed.notify_all()

    def wait_for(self, event, count=1, seconds=TIMEOUT_SECONDS):
        with self._changed:
            return self._changed.wait_for(lambda: self.events[event] >= count, seconds)

    def listen(self, machine, addresses, port):
        for address in addresses:
            self._serve(listen(machine, address, port))

    def listen_at(self, path):
        self._serve(socket.create_server(str(path), family=socket.AF_UNIX))

    def _serve(self, listener):
        def answer(connection, address):
            with connection, suppress(OSError):
                _Handler(connection, address, self)

        def accept():
            with listener, suppress(OSError):
                while True:
                    Thread(target=answer, args=listener.accept(), daemon=True).start()

        Thread(target=accept, daemon=True).start()
        self.callback(listener.shutdown, socket.SHUT_RDWR)


class _Handler(BaseHTTPRequestHandler):
    """Serves one connection. The path /NAME calls ``on_NAME``, whatever the method."""

    protocol_version = "HTTP/1.1"
    user, is_challenged = b"", False

    def __getattr__(self, name):
        if name.startswith("do_"):
            return self._dispatch
        raise AttributeError(name)

    def log_message(self, *_):
        pass

    def _dispatch(self):
        self.target = self.requestline.split(" ")[1]  # self.path has lost its leading slashes
        self.server.add(self.target)
        getattr(self, f"on_{self.target[1:].partition('?')[0]}", self._describe)()

    def _chunks(self):
        while size := int(self.rfile.readline() or "0", 16):
            yield self.rfile.read(size + 2)[:-2]
        self.rfile.readline()

    def _body(self):
        if "Transfer-Encoding" in self.headers:
            return b"".join(self._chunks())
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def _respond(self, body, status="200 OK", headers=""):
        self.wfile.write(f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\n{headers}\r\n".encode() + body)

    def _describe(self):
        request = {"method": self.command, "target": self.target, "headers": self.headers.items()}
        self._respond(json.dumps(request | {"body": self._body().decode()}).encode())

    def on_echo(self):
        self._respond(self._body())

    def on_port(self):
        self._respond(b"%d" % self.client_address[1])

    def on_order(self):
        """Name nginx's connection. Wait for the whole batch, so that the client fills its pool."""
        self._body()
        self.server.wait_for(self.target, POOL_SIZE)
        self._respond(self.headers["X-Connection"].encode())

    def on_held(self):
        """Echo the body of /held?NAME after the event /release?NAME."""
        body = self._body()
        self.server.wait_for(self.target.replace("held", "release"), seconds=300)
        self._respond(body)

    def on_verbatim(self):
        """Send the request's body as the whole response, and close the connection."""
        self.wfile.write(self._body())
        self.close_connection = True

    def on_duplex(self):
        self.wfile.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        for chunk in self._chunks():
            self.wfile.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))
        self.wfile.write(b"0\r\n\r\n")

    def on_watch(self):
        """Send the request's body as the response, and close at the next byte or FIN."""
        self.on_verbatim()
        with suppress(ConnectionResetError):
            self.rfile.read(1)
        self.server.add(f"closed {self.target}")

    def on_user(self):
        """Name the connection's user. As in NTLM, a login takes two requests on one connection."""
        message = b64decode(self.headers.get("Authorization", "").removeprefix("NTLM "))
        if message[8:9] == b"\3" and self.is_challenged:
            length, offset = struct.unpack_from("<H2xI", message, 36)
            self.user = message[offset : offset + length]
        self.is_challenged = message[8:9] == b"\1"
        if self.user and not self.is_challenged:
            self._respond(self.user)
        else:
            challenge = b64encode(_NTLM_CHALLENGE).decode() if self.is_challenged else ""
            self._respond(b"", "401 Unauthorized", f"WWW-Authenticate: NTLM {challenge}\r\n")
