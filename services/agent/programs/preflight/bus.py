"""Check of the connection to NATS, with the agent's settings and credentials."""

import asyncio
from typing import Final

from msgspec.structs import replace

from cilia.bus import Bus, connect_bus
from cilia.contracts.host_checks import HostFinding
from cilia.contracts.tables import NODES, Node
from cilia.runtime.errors import Unavailable
from cilia.table.subscriber import ALL, TableSubscriber
from services.agent.base.config import Config

WAIT_SECONDS: Final = 5.0
OLDEST_NATS: Final = (2, 10, 4)
"""First version with ``handshake_first``, which Cilia's TLS needs."""


async def check_bus(config: Config) -> tuple[HostFinding, list[Node]]:
    """Connect to NATS; return the finding, and the cluster's nodes."""
    if "nats.urls" not in config.sources.by_setting and config.nats.servers_file is None:
        return HostFinding.skipped("nats", "no NATS server is configured", "pass --nats or --config"), []
    nats = replace(config.nats, connect_seconds=WAIT_SECONDS)
    try:
        async with connect_bus(nats, cluster=config.cluster, name=f"agent.{config.node}") as bus:
            version, nodes = bus.server_version, await _read_nodes(bus)
    except Unavailable as error:
        return HostFinding.problem("nats", str(error), "check nats.urls, the credentials and the firewalls"), []
    name = f"nats-server {'.'.join(map(str, version))}"
    if version < OLDEST_NATS:
        return HostFinding.warning("nats", f"{name} is too old for Cilia's TLS", "use 2.10.4 or later"), nodes
    return HostFinding.ok("nats", f"{name} accepts the connection"), nodes


async def _read_nodes(bus: Bus) -> list[Node]:
    """Return all nodes, or an empty list if ipam does not respond."""
    nodes = TableSubscriber(bus, NODES, ALL, clock=asyncio.get_running_loop().time)
    running = asyncio.create_task(nodes.run(), name="read nodes")
    try:
        await asyncio.wait_for(nodes.wait_complete(), WAIT_SECONDS)
    except TimeoutError:
        return []
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    return [row for shard in nodes.shards for row in nodes.rows(shard).values()]
