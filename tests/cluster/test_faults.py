"""Kills each kind of process under traffic and policy changes. No allowed packet may be lost, no
denied packet may pass, and all nodes must converge.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from itertools import product

import pytest

from cilia.abi.enums import DropReason, Hook
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.pod import Pod
from cilia.cli.localcluster.traffic import PacketCounts, steady_udp
from cilia.contracts.agent import MapContents, MapQuery
from laboratory.policies import Policies
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import serve_tcp, serve_udp
from laboratory.traffic.streams import steady_connections
from laboratory.wait import wait_until
from tests.cluster.convergence import converge

pytestmark = [pytest.mark.cluster, pytest.mark.chaos, pytest.mark.timeout(600)]

PORT = 80
WEB = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress:
  - fromEndpoints: [{matchLabels: {app: client}}]
    toPorts: [{ports: [{port: "80"}]}]
"""
OTHER = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: other-%d, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress:
  - fromEndpoints: [{matchLabels: {app: monitor}}]
    toPorts: [{ports: [{port: "%d"}]}]
"""


@dataclass(slots=True)
class Watched:
    """Traffic that runs during a fault."""

    cluster: LocalCluster
    drops_before: dict[str, int]
    allowed: dict[str, PacketCounts]
    leaked: int = 0
    denied: int = 0

    def is_telling(self, packets: int = 30) -> bool:
        """Tell whether enough was tried to conclude anything."""
        return all(tally.sent > packets for tally in self.allowed.values()) and self.denied > 5

    def losses(self) -> list[str]:
        """Return in words what was lost, and what the nodes' programs have dropped meanwhile."""
        lost = [
            f"{name}: {tally.lost} of {tally.sent}, {tally.missing[:20]}"
            for name, tally in self.allowed.items()
            if tally.lost
        ]
        drops = count_drops(self.cluster).items() if lost else ()
        return lost + [
            f"{name}: {packets - before}"
            for name, packets in drops
            if packets != (before := self.drops_before.get(name, 0))
        ]


def count_drops(cluster: LocalCluster, *nodes: str) -> Counter[str]:
    """Return how many packets the programs of some nodes, or of all, have dropped, by reason."""
    drops: Counter[str] = Counter()
    reasons = {reason.value: reason.name for reason in DropReason}
    for node in nodes or [each.name for each in cluster.state.nodes]:
        counters = cluster.agent_call(node, "map-get", MapQuery("cilia_metrics", 10_000), MapContents)
        for key, value in counters.entries:
            outcome = int(key["value"]) // Hook.HOOKS
            if outcome in reasons:
                drops[f"{node} {reasons[outcome]}"] += int(value["packets"])
    return drops


@asynccontextmanager
async def watched_traffic(cluster: LocalCluster, policies: Policies) -> AsyncIterator[Watched]:
    """Established and new allowed flows, and denied attempts, on one node and across nodes, for the
    block.
    """
    web = cluster.pod("node1", "shop", "web", {"app": "web"})
    near = cluster.pod("node1", "shop", "near", {"app": "client"})
    far = cluster.pod("node2", "shop", "far", {"app": "client"})
    strangers = [
        cluster.pod("node1", "shop", "near-stranger", {"app": "stranger"}),
        cluster.pod("node2", "shop", "far-stranger", {"app": "stranger"}),
    ]
    policies.apply(WEB)
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(await serve_tcp(web, PORT))
        stack.callback((await serve_udp(web, PORT)).close)
        watched = Watched(cluster, count_drops(cluster), {})
        for (name, client), address in product((("near", near), ("far", far)), web.addresses):
            established = steady_udp(client, address, PORT, per_second=250)
            watched.allowed[f"{name} established {address}"] = await stack.enter_async_context(established)
            fresh = steady_connections(client, address, PORT, per_second=25)
            watched.allowed[f"{name} new {address}"] = await stack.enter_async_context(fresh)
        denied = [asyncio.create_task(_try_denied(watched, stranger, web)) for stranger in strangers]
        try:
            yield watched
            await wait_until(lambda: watched.is_telling(40))
        finally:
            for task in denied:
                task.cancel()
            await asyncio.gather(*denied, return_exceptions=True)


async def _try_denied(watched: Watched, stranger: Pod, web: Pod) -> None:
    while True:
        for address in web.addresses:
            watched.leaked += await reaches_tcp(stranger, address, PORT, seconds=0.2)
            watched.denied += 1


def assert_nothing_lost(watched: Watched) -> None:
    assert watched.losses() == []
    assert watched.is_telling(), watched
    assert watched.leaked == 0


@pytest.fixture
def faulty(cluster: LocalCluster) -> Iterator[LocalCluster]:
    yield cluster
    for name, problem in cluster.problems().items():
        if problem:
            cluster.restart(name)


async def test_repeated_agent_kills_drop_no_allowed_packet_and_pass_no_denied_packet(
    faulty: LocalCluster, policies: Policies
) -> None:
    async with watched_traffic(faulty, policies) as watched:
        for number in range(10):
            agent = f"agent/node{1 + number % 2}"
            await asyncio.to_thread(faulty.kill, agent)
            await asyncio.sleep(0.2)
            await asyncio.to_thread(faulty.start, agent)
    assert_nothing_lost(watched)
    await converge(faulty)


@pytest.mark.parametrize("service", ["ipam", "identity", "policy"])
async def test_killed_control_plane_component_restarts_without_packet_loss(
    faulty: LocalCluster, policies: Policies, service: str
) -> None:
    async with watched_traffic(faulty, policies) as watched:
        await asyncio.to_thread(faulty.kill, f"service/{service}-1")
        await asyncio.sleep(0.5)
        await asyncio.to_thread(faulty.start, f"service/{service}-1")
        await asyncio.to_thread(policies.apply, OTHER % (1, 8001))
        faulty.pod("node3", "shop", "late", {"app": "monitor"})
        await converge(faulty)
    assert_nothing_lost(watched)


async def test_nats_kills_during_policy_changes_lose_no_traffic(faulty: LocalCluster, policies: Policies) -> None:
    await _kill_during_changes(faulty, policies, "nats")


async def test_etcd_kills_during_policy_changes_lose_no_traffic(faulty: LocalCluster, policies: Policies) -> None:
    await _kill_during_changes(faulty, policies, "etcd")


async def _kill_during_changes(faulty: LocalCluster, policies: Policies, name: str) -> None:
    """Policies are applied all the while; each that was accepted must be there at the end,
    everywhere.
    """
    accepted: list[str] = []

    async def change() -> None:
        number = 0
        while True:
            number += 1
            run = await asyncio.to_thread(
                policies.cilia, "policy", "apply", "-f", "-", text=OTHER % (number, 8000 + number)
            )
            if run.returncode == 0:
                accepted.append(f"other-{number}")

    async with watched_traffic(faulty, policies) as watched:
        changing = asyncio.create_task(change())
        for changes in (1, 2):
            await wait_until(lambda: len(accepted) >= changes)  # noqa: B023 - awaited here
            await asyncio.to_thread(faulty.kill, name)
            await asyncio.sleep(0.5)
            await asyncio.to_thread(faulty.start, name)
        await wait_until(lambda: len(accepted) >= 3)
        changing.cancel()
        await asyncio.gather(changing, return_exceptions=True)
        await converge(faulty)
    assert_nothing_lost(watched)
    assert len(accepted) >= 3
    listed = policies.cilia("policy", "list", "-o", "json").stdout
    assert [policy for policy in accepted if f'"{policy}"' not in listed] == []
