"""Connects to NATS: the initial connection, authentication, and delays between retries."""

import asyncio
import logging
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

import nats.errors

from cilia.bus.client import Bus
from cilia.bus.config import BusConfig, authentication
from cilia.bus.discovery import DiscoveringLink
from cilia.bus.link import Link
from cilia.contracts.names import LABEL_IN_WORDS, is_label
from cilia.contracts.subjects import Subjects, inbox
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.configuration.servers_file import open_servers
from cilia.runtime.errors import BadConfig, Unavailable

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
        bus = Bus(client, _make_subjects(cluster), has_tls=config.has_tls)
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
        bus = Bus(client, _make_subjects(cluster), has_tls=config.has_tls)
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
