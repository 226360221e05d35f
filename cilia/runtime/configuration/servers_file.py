"""Follows the file that lists the current servers (:mod:`cilia.contracts.servers`)."""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import msgspec

from cilia.contracts.servers import Servers
from cilia.runtime.concurrency.notify import Broadcast, Signal

log = logging.getLogger(__name__)

RECHECK_SECONDS: Final = 30.0
"""Time in which a write in place is noticed. A rename, which kubelet uses, is noticed at once."""


class ServersFile:
    """The last valid content of a servers file.

    Attributes:
        servers: Has an empty epoch and no addresses until the file has been read.
        epoch_ended: Emitted when the file names another epoch than before.
        is_fenced: The epoch of :meth:`one_epoch` has ended, so ``servers`` stays without addresses.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.servers = Servers(epoch="")
        self.changed = Broadcast()
        self.epoch_ended: Signal[[]] = Signal()
        self.is_fenced = False
        self._keeps_epoch = False
        self._problem = ""
        self._watching = asyncio.Lock()
        self.reload()

    def reload(self) -> Servers:
        """Read the file, and return its last valid content."""
        if self.is_fenced:
            return self.servers
        try:
            found = _parse(self.path.read_bytes())
        except (OSError, ValueError, msgspec.DecodeError) as error:
            problem = f"failed to read {self.path}: {getattr(error, 'strerror', error)}"
            if problem != self._problem:
                log.warning("%s; %s", problem, "keeping its last content" if self.servers.epoch else "waiting for it")
            self._problem = problem
        else:
            self._problem = ""
            if found != self.servers:
                self._adopt(found)
        return self.servers

    def _adopt(self, found: Servers) -> None:
        previous, self.servers = self.servers.epoch, found
        if previous not in ("", found.epoch):
            log.info("leaving the servers of epoch %s, because epoch %s has begun", previous, found.epoch)
            if self._keeps_epoch:
                self.servers, self.is_fenced = Servers(epoch=previous), True
            self.epoch_ended.emit()
        self.changed.notify()

    def explain_missing(self, kind: str) -> str:
        """Return why there is no address of a kind of server, such as ``etcd member``."""
        if self.is_fenced:
            return f"epoch {self.servers.epoch} has ended"
        return self._problem or f"{self.path} lists no {kind} yet"

    async def follow(self) -> None:
        """Reload the file after each change, until cancelled. Several callers share one watch."""
        from cilia.runtime.files.directory_watch import DirectoryWatch  # ctypes would slow down the command line

        async with self._watching:
            with DirectoryWatch(self.path.parent) as watch:
                while True:
                    self.reload()
                    await watch.wait(RECHECK_SECONDS)

    @contextmanager
    def one_epoch(self) -> Iterator[None]:
        """Confine all clients that are opened in the block to the first epoch that was read."""
        self._keeps_epoch = True
        token = _SHARED.set(self)
        try:
            yield
        finally:
            _SHARED.reset(token)


_SHARED: Final[ContextVar[ServersFile | None]] = ContextVar("servers file", default=None)


def open_servers(path: Path) -> ServersFile:
    """Return the running component's view of the file; outside a component, a new view."""
    shared = _SHARED.get()
    return shared if shared and shared.path == path else ServersFile(path)


def _parse(data: bytes) -> Servers:
    servers = msgspec.json.decode(data, type=Servers)
    if not servers.epoch:
        raise ValueError("epoch is empty")
    for field, prefix in (("nats", ""), ("etcd", "//"), ("issuers", "//")):
        for address in getattr(servers, field):
            parts = urlsplit(prefix + address)
            if not (parts.hostname and parts.port):
                raise ValueError(f"{field}: {address!r} is not {'host:port' if prefix else 'a URL with a port'}")
    return servers
