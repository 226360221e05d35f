"""Sets up the resolver for Service and container names in ``cilia-dns``: reads its settings, and
keeps its listening sockets open.
"""

import errno
import mmap
import socket
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

import msgspec

from cilia.kernel.socket_store import StoreClient
from cilia.model.dns.resolv_conf import DNS_PORT
from cilia.model.dns.zone import ResolverSettings
from cilia.runtime.errors import Failure
from services.dns.names.server import Resolver
from services.dns.role import Role

IP_FREEBIND, SO_RCVBUFFORCE = 15, 33
QUEUE_BYTES: Final = 4 << 20
"""Receive buffer size for about 10,000 queries, which wait while no worker runs."""
WARNING_BYTES: Final = 1024
_KINDS: Final = {socket.SOCK_DGRAM: "UDP", socket.SOCK_STREAM: "TCP"}

_Key = tuple[str, int, socket.SocketKind]


class NamesRole(Role):
    """Serves the names of Services and containers at the pods' gateway addresses."""

    _settings: ResolverSettings | None = None

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self._store = StoreClient(path.parent)
        self._sockets: dict[_Key, socket.socket] = {}
        self._warning = mmap.mmap(-1, WARNING_BYTES)  # the worker writes it, and the supervisor reads it

    def prepare(self) -> bool:
        """Open the missing sockets. A failure is raised only once the others are served."""
        try:
            settings = msgspec.json.decode(self.path.read_bytes(), type=ResolverSettings)
        except ValueError as error:
            raise Failure(f"failed to read {self.path}: {error}") from error
        before = self._settings, set(self._sockets)
        problem = self._open({(address, settings.port, kind) for address in settings.addresses for kind in _KINDS})
        self._settings = settings
        self._store.store(self._sockets.values())
        if before != (settings, set(self._sockets)):
            return True
        if problem:
            raise Failure(problem)
        return False

    async def serve(self) -> None:
        assert self._settings
        await Resolver(self.path.parent, self._settings).serve(self._sockets.values(), self._set_warning)

    def warning(self) -> str:
        return self._warning[:].rstrip(b"\0").decode(errors="replace")

    def _set_warning(self, text: str) -> None:
        self._warning[:] = text.encode(errors="replace")[:WARNING_BYTES].ljust(WARNING_BYTES, b"\0")

    def close(self) -> None:
        while self._sockets:
            self._sockets.popitem()[1].close()

    def _open(self, wanted: set[_Key]) -> str:
        """Take sockets from the agent's store, or else bind them. Return the last problem."""
        for each in self._store.fetch() if wanted - self._sockets.keys() else ():
            address, port, *_ = each.getsockname()
            each.setblocking(False)
            if self._sockets.setdefault((address, port, each.type), each) is not each:
                each.close()
        for key in self._sockets.keys() - wanted:
            self._sockets.pop(key).close()
        problem = ""
        for address, port, kind in sorted(wanted - self._sockets.keys()):
            try:
                self._sockets[address, port, kind] = _listen(address, port, kind)
            except OSError as error:
                advice = "; set names.port to a free port" if error.errno == errno.EADDRINUSE else ""
                problem = f"failed to listen on {_KINDS[kind]} port {port} of {address}: {error.strerror}{advice}"
        return problem


def _listen(address: str, port: int, kind: socket.SocketKind) -> socket.socket:
    with ExitStack() as stack:
        opened = stack.enter_context(socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind))
        opened.setblocking(False)
        opened.setsockopt(socket.SOL_IP, IP_FREEBIND, 1)  # the address may not exist yet
        # This shares port 53 with a wildcard socket. Any user could take over a higher UDP port.
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM or port == DNS_PORT)
        opened.bind((address, port))
        if kind == socket.SOCK_STREAM:
            opened.listen(socket.SOMAXCONN)
        else:
            with suppress(PermissionError):
                opened.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, QUEUE_BYTES)
        stack.pop_all()
    return opened
