"""Connects a command to the cluster that ``--cluster``, ``--nats`` and ``--tls`` select."""

import argparse
import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import TypeVar

import msgspec

from cilia.bus import BusConfig, connect_bus
from cilia.cli.commands.arguments import BadNumber, parse_seconds
from cilia.cli.commands.kubernetes.choice import cluster_named, is_kubernetes
from cilia.cli.commands.output import TerminalReporter, hint_if_slow, warn
from cilia.cli.localcluster.discovery import find_cluster
from cilia.client.session import Session, lookup_or_warn
from cilia.runtime.errors import BadInput
from cilia.runtime.net.identify import identify
from cilia.runtime.net.netns import enter

R = TypeVar("R")

CONNECT_SECONDS = 3.0


async def try_lookup(what: str, asking: Awaitable[R]) -> R | None:
    """Await an optional lookup. If it fails or is slow, print a warning and return None."""
    return await lookup_or_warn(warn, what, asking)


def from_environment(arguments: argparse.Namespace, variable: str) -> str | None:
    """Return an environment variable, or None for a cluster that :mod:`.contexts` selected."""
    return None if getattr(arguments, "is_other", False) else os.environ.get(variable)


def _connect_seconds() -> float:
    text = os.environ.get("CILIA_NATS_CONNECT_SECONDS")
    try:
        return parse_seconds(text) if text else CONNECT_SECONDS
    except BadNumber as error:
        raise BadInput("$CILIA_NATS_CONNECT_SECONDS", str(error)) from None


def read_tls_files(arguments: argparse.Namespace) -> dict[str, str]:
    """Return the TLS files that ``CILIA_NATS_CA_FILE`` and its siblings name, by their setting."""
    names = ("ca_file", "certificate_file", "key_file")
    return {name: from_environment(arguments, f"CILIA_NATS_{name.upper()}") or "" for name in names}


@asynccontextmanager
async def open_session(arguments: argparse.Namespace) -> AsyncIterator[Session]:
    """Connect to the cluster that the global options select.

    That is the cluster at ``--nats URL``, kubectl's cluster with ``--cluster k8s``, or else a local
    one.
    """
    credentials = arguments.tls or from_environment(arguments, "CILIA_TLS")
    servers_file = None
    async with AsyncExitStack() as stack:
        if is_kubernetes(arguments):
            from cilia.cli.commands.kubernetes.access import follow_servers, open_access  # loaded only for Kubernetes

            cluster, urls, found = stack.enter_context(open_access(cluster_named(arguments)))
            urls, credentials = tuple(arguments.nats.split(",")) if arguments.nats else urls, credentials or found
            if not arguments.nats:
                servers_file = await stack.enter_async_context(follow_servers(cluster_named(arguments), found))
        elif arguments.nats:
            cluster, urls = cluster_named(arguments) or "local", tuple(arguments.nats.split(","))
        else:
            local = find_cluster(arguments.cluster)
            enter(local.hub_path)
            cluster, urls, credentials = local.name, (local.nats,), credentials or local.credentials
        timeout = getattr(arguments, "connect_seconds", None) or _connect_seconds()
        tls = Path(credentials) if credentials else None
        config = BusConfig(urls=urls, servers_file=servers_file, tls=tls, connect_seconds=timeout)
        if config.tls is None:
            config = msgspec.structs.replace(config, **read_tls_files(arguments))
        principal = identify(config.credentials)
        with hint_if_slow(f"connecting to {', '.join(urls)}"):
            bus = await stack.enter_async_context(connect_bus(config, cluster=cluster, name=str(principal)))
        yield Session(bus, cluster, principal.name, config.tls, reporter=TerminalReporter())


def with_session(
    command: Callable[[argparse.Namespace, Session], Awaitable[int | None]],
) -> Callable[[argparse.Namespace], int]:
    """Wrap a coroutine function as a command that opens a session and passes it in."""

    async def run(arguments: argparse.Namespace) -> int:
        async with open_session(arguments) as session:
            return await command(arguments, session) or 0

    return lambda arguments: asyncio.run(run(arguments))
