"""Connects to the NATS servers that the servers file lists, or that those servers announce."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlparse

import nats.errors
from nats.aio.client import DEFAULT_BUFFER_SIZE, Srv
from nats.aio.transport import TcpTransport

from cilia.bus.link import Link
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.configuration.servers_file import ServersFile
from cilia.runtime.net.dial import dial_first
from cilia.runtime.net.tls import TlsFiles


class DiscoveringLink(Link):
    """A NATS client that chooses among the current epoch's servers for each connection.

    nats-py's server pool never forgets an address. Here the pool has a single entry, which gets
    the address of the chosen server.
    """

    def __init__(self, tls: Path | TlsFiles | None, file: ServersFile) -> None:
        super().__init__(tls)
        self._file = file
        self._announced: list[str] = []
        self._used: list[str] = []  # most recent last

    @asynccontextmanager
    async def following(self) -> AsyncIterator[None]:
        """Leave the server as soon as its epoch ends, for the duration of the block."""
        self._file.epoch_ended.subscribe(self._leave_epoch)
        task = asyncio.create_task(self._file.follow(), name="servers file")
        try:
            yield
        finally:
            self._file.epoch_ended.unsubscribe(self._leave_epoch)
            await cancel_all(task)

    def _leave_epoch(self) -> None:
        """Drop the connection, and the unsent messages for the previous epoch."""
        self._announced = []
        self._pending.clear()
        self._pending_data_size = 0
        self._abort()

    def announced_servers(self) -> list[str]:
        """Return the servers that the last server announced, as ``host:port``."""
        return self._announced

    def _setup_server_pool(self, connect_url: object) -> None:
        self._server_pool = [Srv(urlparse(""))]

    async def _process_info(self, info: dict[str, Any], initial_connection: bool = False) -> None:
        """Record the live servers, which NATS announces sooner than kubelet updates the file."""
        self._announced = info.get("connect_urls") or []

    async def _open_transport(self, s: Srv) -> None:
        servers = self._file.reload()
        known = {*(urlparse(url).netloc for url in servers.nats), *self._announced}
        if not known or self._file.is_fenced:
            raise nats.errors.Error(self._file.explain_missing("NATS server"))
        # A hung server still accepts TCP connections, so the server used last is tried last.
        used = [each for each in self._used if each in known]
        unused = sorted(known.difference(used))
        random.shuffle(unused)
        address, transport = await dial_first([*unused, *used], self._dial, TcpTransport.close)
        if self._file.is_fenced or self._file.servers.epoch != servers.epoch:
            transport.close()
            raise nats.errors.Error(f"epoch {servers.epoch} has ended")
        self._used = [*(each for each in used if each != address), address]
        self._transport, s.uri, s.tls_name = transport, urlparse(f"nats://{address}"), servers.server_name

    async def _dial(self, address: str) -> TcpTransport:
        transport = TcpTransport()
        await transport.connect(urlparse(f"nats://{address}"), DEFAULT_BUFFER_SIZE, self.options["connect_timeout"])
        return transport
