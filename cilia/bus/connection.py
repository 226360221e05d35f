"""Connects to NATS: the initial connection, authentication, and delays between retries."""

import asyncio
import logging
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlparse

import nats.errors
from nats.aio.client import DEFAULT_BUFFER_SIZE, Srv
from nats.aio.transport import TcpTransport

from cilia.bus.client import Bus
from cilia.bus.config import BusConfig, authentication
from cilia.bus.link import Link
from cilia.contracts.names import LABEL_IN_WORDS, is_label
from cilia.contracts.subjects import Subjects, inbox
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.configuration.servers_file import ServersFile, open_servers
from cilia.runtime.errors import BadConfig, Unavailable
from cilia.runtime.net.dial import dial_first
from cilia.runtime.net.tls import TlsFiles

log = logging.getLogger(__name__)

FIRST_PAUSE_SECONDS: Final = 0.05
MAX_PAUSE_SECONDS: Final = 2.0
PINGS: Final = 2
"""Number of unanswered pings after which the client considers the connection dead."""


@asynccontextmanager
async def connect_bus(config: BusConfig, *, cluster: str, name: str) -> AsyncIterator[Bus]:
    """Connect to NATS for the duration of the block.

    Args:
        name: Client name, which starts with its principal (:mod:`cilia.contracts.principals`).

    Raises:
        BadConfig: The cluster name is not valid.
        Unavailable: No server accepted the client within ``config.connect_seconds``.
    """
    async with _open_link(config) as client:
        bus = Bus(client, _make_subjects(cluster))
        try:
            await _connect_in_time(client, bus, config, name)
        except (TimeoutError, nats.errors.Error, OSError) as error:
            reason = (
                client.causes or str(client.last_error or error) or f"no answer within {config.connect_seconds:g} s"
            )
            await client.close()
            urls = ", ".join(config.current_urls()) or "NATS"
            reason = reason.removeprefix(f"{urls.removeprefix('nats://')}: ")  # name a single server only once
            raise Unavailable("bus", f"no connection to {urls}: {reason}") from error
        except asyncio.CancelledError:
            await bus.close()
            raise
        try:
            yield bus
        finally:
            await bus.close()


@asynccontextmanager
async def open_bus(config: BusConfig, *, cluster: str, name: str) -> AsyncIterator[Bus]:
    """Yield a bus immediately, and connect it in the background, retrying indefinitely.

    Until the first connection, requests and publications raise Unavailable, and subscriptions wait.
    """
    async with _open_link(config) as client:
        bus = Bus(client, _make_subjects(cluster))
        connecting = asyncio.create_task(_connect_with_retry(client, bus, config, name), name="first connection")
        try:
            yield bus
        finally:
            await cancel_all(connecting)
            await bus.close()


@asynccontextmanager
async def _open_link(config: BusConfig) -> AsyncIterator[Link]:
    if config.servers_file is None:
        yield Link(config.credentials)
        return
    link = DiscoveringLink(config.credentials, open_servers(config.servers_file))
    async with link.following():
        yield link


def _make_subjects(cluster: str) -> Subjects:
    if not is_label(cluster):
        reason = f"a cluster name must be {LABEL_IN_WORDS}"
        raise BadConfig("cluster", cluster, source="configuration", reason=reason)
    return Subjects(cluster)


async def _connect_in_time(client: Link, bus: Bus, config: BusConfig, name: str) -> None:
    connecting = asyncio.create_task(_connect(client, bus, config, name), name="connection")
    try:
        async with asyncio.timeout(config.connect_seconds):
            await asyncio.shield(connecting)
    except (TimeoutError, asyncio.CancelledError):
        await cancel_all(connecting)
        raise


async def _connect_with_retry(client: Link, bus: Bus, config: BusConfig, name: str) -> None:
    backoff = Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS)
    while True:
        try:
            await _connect(client, bus, config, name)
            return
        except (nats.errors.Error, OSError) as error:
            log.warning("failed to connect to the bus (NATS), will retry: %s", str(error) or type(error).__name__)
        await backoff.sleep()


async def _connect(client: Link, bus: Bus, config: BusConfig, name: str) -> None:
    def choose_server(servers: list[Any], info: object) -> tuple[Any, float]:
        return next_server(servers, info, client.spread_seconds())

    client.count_nodes = lambda: bus.known_nodes
    await client.connect(
        list(config.urls),
        name=name,
        inbox_prefix=inbox(name),
        error_cb=bus.on_error,
        disconnected_cb=bus.on_disconnect,
        reconnected_cb=bus.on_reconnected,
        max_reconnect_attempts=-1,
        reconnect_time_wait=FIRST_PAUSE_SECONDS * 4,
        reconnect_to_server_handler=choose_server,
        ping_interval=config.ping_seconds,
        max_outstanding_pings=PINGS,
        **authentication(config),
    )
    bus.on_connect()


def next_server(servers: list[Any], _info: object, spread_seconds: float = 0.0) -> tuple[Any, float]:
    """Return the server with the fewest failures, and a jittered backoff delay for it."""
    server = min(servers, key=lambda each: (each.reconnects, random.random()))
    backoff = Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS)
    backoff.failures = server.reconnects
    return server, backoff.next_seconds() + random.uniform(0.0, spread_seconds)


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
