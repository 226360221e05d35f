"""Runs the gateway through which remote clusters read this cluster's shared state.

It also determines the gateway addresses that are advertised to those clusters.
"""

import asyncio
from collections.abc import Callable
from urllib.parse import urlsplit

from cilia.contracts.keys import ExportKeys
from cilia.errors import BadConfig
from cilia.kvstore.channel import Channel
from cilia.net.listener import listen
from cilia.net.tls import Credentials
from cilia.pki.revoked import RevokedSerials
from services.mesh.config import Config
from services.mesh.gateway.peers import PeerAuthorizer
from services.mesh.gateway.server import Gateway


def advertised_endpoints(config: Config) -> tuple[str, ...]:
    """Return each ``host:port`` at which remote clusters can read the local export."""
    if config.advertise or config.etcd.tls is None:
        return config.advertise or config.etcd.endpoints
    hosts = dict.fromkeys(urlsplit(url).hostname or "" for url in config.nats.urls)
    port = config.listen.rpartition(":")[2]
    return tuple(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host in hosts)


async def run_gateway(config: Config, is_remote: Callable[[str], bool], ready: asyncio.Event) -> None:
    """Serve the gateway once the connections are loaded, until cancelled.

    Without TLS there is no gateway, and remote clusters read etcd directly.

    Raises:
        BadConfig: The address in the setting ``listen`` cannot be bound.
    """
    if (credentials := config.etcd.tls) is None:
        await asyncio.Event().wait()
        return
    await ready.wait()
    host, _, port = config.listen.rpartition(":")
    try:
        listening = listen(host.strip("[]"), int(port))
    except (OSError, ValueError, OverflowError) as error:
        raise BadConfig("listen", config.listen, reason=str(error)) from error
    channel = Channel(config.etcd)
    gateway = Gateway(channel, ExportKeys(config.cluster).root, PeerAuthorizer(is_remote, RevokedSerials(credentials)))
    try:
        with listening:
            await gateway.serve(listening, Credentials(credentials).server_context("h2"))
    finally:
        await channel.close()
