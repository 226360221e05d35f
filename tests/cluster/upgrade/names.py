"""The addresses that a pod has resolved stay open through an upgrade and a rollback."""

import asyncio
import os
from pathlib import Path

from laboratory.cluster import LocalCluster
from laboratory.dns.manifests import SERVER_LABELS, SERVER_NAMESPACE, by_name
from laboratory.policies import Policies
from laboratory.programs.former_tree import ROOT
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import echoing
from tests.cluster.hubble.lookups import look_up
from tests.cluster.upgrade.lossless import run_agents_of


async def run_names(former: Path) -> list[str]:
    """Resolve a name under each release, and connect under the other; return what went wrong."""
    cluster = LocalCluster.up(f"names-{os.getpid()}", nodes=1, external_host=True)
    try:
        await run_agents_of(cluster, former)
        client = cluster.pod("node1", "default", "client", {"app": "client"})
        server, world = cluster.pod("node1", SERVER_NAMESPACE, "dns", SERVER_LABELS), cluster.external_host()
        await asyncio.to_thread(Policies(cluster).apply, by_name(["db.test"]))
        problems, resolved = [], []
        async with echoing([world], tcp=(443,)):
            for address, tree in zip(world.addresses, (ROOT, former), strict=True):
                if await reaches_tcp(client, address, 443, seconds=0.3):
                    problems.append(f"{address} was open before its lookup")
                look_up(client, server, "db.test", address)
                resolved.append(address)
                await run_agents_of(cluster, tree)
                closed = [each for each in resolved if not await reaches_tcp(client, each, 443, seconds=5)]
                problems += [f"the resolved address {each} is closed under the agent of {tree}" for each in closed]
        return problems
    finally:
        cluster.down()
