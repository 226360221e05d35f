"""Runs the gateway through which remote clusters read this cluster's shared state.

It also determines the gateway addresses that are advertised to those clusters.
"""

import asyncio
from collections.abc import Callable, Iterable
from urllib.parse import urlsplit

from cilia.contracts.keys import ExportKeys
from cilia.contracts.mesh import endpoints_at
from cilia.runtime.errors import BadConfig
from cilia.runtime.net.listener import listen
from cilia.runtime.net.tls import Credentials
from cilia.runtime.pki.revoked import RevokedSerials
from cilia.store.kvstore.channel import Channel
from services.mesh.config import Config
from services.mesh.gateway.peers import PeerAuthorizer
from services.mesh.gateway.server import Gateway, Learn


def advertised_endpoints(config: Config, replicas: Iterable[str] = ()) -> tuple[str, ...]:
    """Return each ``host:port`` at which remote clusters can read the local export.

    Args:
        replicas: The addresses of the running gateways, if they move.
    """
    if config.advertise or config.etcd.tls is None:
        return config.advertise or config.etcd.endpoints
    hosts = dict.fromkeys(urlsplit(url).hostname or "" for url in config.nats.urls)
    return endpoints_at(replicas if config.is_placed_freely else hosts, config.listen)


async def run_gateway(
    config: Config, is_remote: Callable[[str], bool], ready: asyncio.Event, learn: Learn | None = None
) -> None:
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
    gateway = Gateway(
        channel, ExportKeys(config.cluster), PeerAuthorizer(is_remote, RevokedSerials(credentials)), learn
    )
    try:
        with listening:
            await gateway.serve(listening, Credentials(credentials).server_context("h2"))
    finally:
        await channel.close()
