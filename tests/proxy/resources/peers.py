"""An HTTP/1 client and server that expose the raw bytes to tests."""

import socket
import ssl
import threading
from contextlib import suppress

from tests.proxy.resources.certificates import handshake

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"


def read_until(connection, end=b"\r\n\r\n"):
    """Return the bytes up to ``end``, or all if the connection ends first."""
    data = bytearray()
    with suppress(ConnectionError):
        while not data.endswith(end) and (byte := connection.recv(1)):
            data += byte
    return bytes(data)


def request(path="/", *, method="GET", host="a.test", headers=()):
    lines = [f"{method} {path} HTTP/1.1", f"Host: {host}", *(f"{name}: {value}" for name, value in headers)]
    return "\r\n".join([*lines, "", ""]).encode()


def ask(connection, path="/", **fields):
    """Send a request, and return the status; 0 if the connection ends."""
    connection.sendall(request(path, **fields))
    head = read_until(connection)
    if head.startswith(b"HTTP/1.1 403") and fields.get("method") != "HEAD":
        assert read_until(connection, b"\n") == b"Access denied\r\n"
    return int(head[9:12] or 0)


def accept(listening):
    connection, _ = listening.accept()
    connection.settimeout(20)
    return connection


class Server:
    """Records requests, which must have no body. With ``tls``, it also accepts handshakes."""

    def __init__(self, listening):
        self.requests = []
        self.clients = []
        self.answer = OK
        self.tls = None
        self.was_encrypted = False
        self._listening = listening
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with suppress(OSError):
            while True:
                connection, (address, *_) = self._listening.accept()
                self.clients.append(address.removeprefix("::ffff:"))
                threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, plain):
        with suppress(OSError), plain:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            is_tls = bool(self.tls) and plain.recv(1, socket.MSG_PEEK) == b"\x16"
            with self.tls.wrap_socket(plain, server_side=True) if is_tls else plain as connection:
                while head := read_until(connection):
                    self.requests.append(head)
                    self.was_encrypted = is_tls
                    if not self.answer:
                        return
                    connection.sendall(self.answer)


def status(rig, port, path="/", *, name=None, secret=None, **fields):
    """Ask on a new connection, which uses TLS if there is a server name, even an empty one."""
    with suppress(ConnectionError, ssl.SSLError), rig.connect(port) as plain:  # noqa: SIM117
        with plain if name is None else handshake(plain, name, secret) as connection:
            return ask(connection, path, **fields)
    return 0
