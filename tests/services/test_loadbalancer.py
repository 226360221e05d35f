"""Replicas of the loadbalancer that race, against a real etcd and a real bus."""

import asyncio

from cilia.contracts.loadbalancer import ApplyServices, ServicesChanged
from cilia.contracts.services import SERVICES, shard_of
from cilia.table.subscriber import ALL, TableSubscriber
from laboratory.balancing.manifests import Manifest
from laboratory.programs.services import Harness
from laboratory.requests import ask
from tests.fakes.clock import end
from tests.unit.loadbalancer.world import balancer, pool, text_of


async def test_racing_lb_replicas_never_allocate_same_service_id_ip_or_port(stage: Harness) -> None:

    async def apply(document: Manifest) -> int:
        request = ApplyServices(text_of(document))
        return (await ask(stage.bus, "loadbalancer", "apply", request, ServicesChanged, seconds=60)).revision

    names, table = [f"shop/s{number}" for number in range(24)], TableSubscriber(stage.bus, SERVICES, ALL)
    async with stage.inside("loadbalancer", "a"), stage.inside("loadbalancer", "b"), stage.inside("loadbalancer", "c"):
        await apply(pool(1, 10))
        await asyncio.gather(*(apply(balancer(name)) for name in names))
        following = asyncio.create_task(table.run())
        try:
            async with asyncio.timeout(60):
                await table.wait_until(lambda: all(name in table.rows(shard_of(name)) for name in names))
            rows = [table.rows(shard_of(name))[name] for name in names]
        finally:
            await end(following)
    assert len({each for row in rows for each in (row.id, row.cluster_ips, row.ports[0].node_port)}) == 3 * len(names)
    given = [address for row in rows for address in row.balancer_ips]
    assert len(given) == len(set(given)) == 10
