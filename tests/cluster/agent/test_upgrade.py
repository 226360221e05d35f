"""Tests an upgrade, under traffic, to an agent whose BPF maps differ from the previous agent's."""

import asyncio
from pathlib import Path

import pytest

from cilia.abi.maps import CT4
from cilia.kernel.datapath.table import Table
from tests.bpf.datapath.variant import SWAPPED_COUNTERS, compile_variant
from tests.cluster.agent.node import Node, monitor
from tests.cluster.agent.test_agent import answered, ping

pytestmark = pytest.mark.cluster

PACKETS = 600


@pytest.fixture(scope="module")
def former_objects(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The data plane with another layout of flows."""
    return compile_variant(tmp_path_factory.mktemp("former"), SWAPPED_COUNTERS)


@pytest.fixture
async def former(node: Node, former_objects: Path) -> Node:
    """A node on which a former version runs, with another size of the policy map, too."""
    await node.start(object_file=former_objects, maps_policy=1024)
    return node


def packets_of_the_flow(node: Node) -> tuple[int, ...]:
    """Return how many packets each end has sent, as the kernel counts them."""
    with Table.open_pinned(node.pins, CT4) as flows:
        ((_, entry),) = flows.items()
        return tuple(side.packets for side in entry.side)


async def test_agent_upgrade_preserves_flows_without_packet_loss(former: Node) -> None:
    web, db = await former.add_pod("web", app="web"), await former.add_pod("db", app="db")
    process = ping(web, db, f"-c{PACKETS}", "-i0.01", "-W1")
    await asyncio.sleep(1)
    former.kill()
    await former.start(maps_conntrack=8192)
    async with monitor(former, "verdict") as verdicts:
        await former.call("status")
        assert await asyncio.to_thread(answered, process) == PACKETS
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await verdicts.readline()
    assert packets_of_the_flow(former) == (PACKETS, PACKETS)


async def test_denied_traffic_stays_denied_throughout_upgrade(former: Node) -> None:
    former.owners.policy = {}
    web, db = await former.add_pod("web"), await former.add_pod("db")
    process = ping(web, db, "-c300", "-i0.01", "-W0.1")
    await asyncio.sleep(0.5)
    former.kill()
    await former.start(maps_conntrack=8192, maps_policy=2048)
    assert await asyncio.to_thread(answered, process) == 0


async def test_upgrade_with_undersized_policy_map_fails_without_breaking_traffic(former: Node) -> None:
    web, db = await former.add_pod("web", app="web"), await former.add_pod("db", app="db")
    former.kill()
    refused = await asyncio.to_thread(former.refused, maps_policy=1)
    assert "failed to update map cilia_policy" in refused
    assert "(the map is full: 1 entries" in refused
    assert answered(ping(web, db, "-c3", "-i0.05", "-W1")) == 3
    await former.start()
    assert answered(ping(web, db, "-c3", "-i0.05", "-W1")) == 3
