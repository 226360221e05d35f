"""Tests that an agent subscribes to all clusters of a small mesh, but only to needed ones in a
large mesh.
"""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from cilia.abi.enums import DropReason, Hook
from cilia.abi.structs import EVENT, Event
from cilia.contracts.ids import Identity
from cilia.contracts.mesh import Cluster
from cilia.contracts.services import Backend, BackendKey, Service, ServiceType
from services.agent.base.address import ip_to_int, pack_ip, prefix
from services.agent.base.config import RoutingMode
from services.agent.core.balancer.directory import ServiceView
from services.agent.features.mesh.subscriptions import ClusterSubscriptions
from tests.fakes.clock import in_fake_time
from tests.unit.agent.features.mesh.agent import Agent, Machine, a_while, agent, mesh_service, written
from tests.unit.agent.features.mesh.rows import B1, C1, OURS, B, C

LARGE = B.scale + C.scale - 1
"""Setting by which the mesh of b and c is too large."""


def heard(machine: Machine) -> list[str]:
    """Return the clusters whose blocks the kernel has."""
    return [node.name[0] for node in (B1, C1) if machine.at(node.pod_cidrs[0])]


def drop(ours: Agent, reason: int, hook: Hook, source: str, destination: str) -> None:
    ends = {"source": pack_ip(ip_to_int(source)), "destination": pack_ip(ip_to_int(destination))}
    event = Event.unpack(bytes(EVENT.size))._replace(reason=reason, hook=hook, **ends)  # type: ignore[arg-type]
    ours.sinks.emit([event], [])


def serve_by_b(ours: Agent) -> None:
    backends = {BackendKey("shop/web", "10.2.1.9", (80,)): Backend(1, cluster="b")}
    ours.services.set_local_service("shop/web", ServiceView(Service(1, 1, ServiceType.CLUSTER_IP, (), ()), backends))
    ours.services.flush_changes(1)


def name_b(ours: Agent) -> None:
    ours.peers.set_pending(Identity(1 << 16 | 400), {Identity(2 << 16 | 300), Identity(1 << 16 | 300)})


USES: dict[str, Callable[[Agent], None]] = {
    "policy": name_b,
    "a backend": serve_by_b,
    "a packet to it": lambda ours: drop(ours, DropReason.NO_REMOTE_NODE, Hook.FROM_POD, "10.1.1.5", "fd00:2::9"),
    "a packet from it": lambda ours: drop(ours, DropReason.NO_REMOTE_NODE, Hook.FROM_OVERLAY, "10.2.1.9", "10.3.1.9"),
    "a packet of its node": lambda ours: drop(ours, DropReason.UNKNOWN_SENDER, Hook.FROM_OVERLAY, B1.ipv4, "10.1.1.5"),
}


@pytest.mark.parametrize("use", USES.values(), ids=USES)
@in_fake_time
async def test_agent_in_large_clustermesh_subscribes_to_remote_cluster_on_first_use(
    use: Callable[[Agent], None],
) -> None:
    machine = Machine()
    async with mesh_service(machine, (B, C), B1, C1), agent(machine, mesh_nodes=LARGE) as ours:
        drop(ours, DropReason.POLICY_DENIED, Hook.FROM_POD, "10.1.1.5", "10.3.1.9")
        await a_while()
        assert (heard(machine), len(machine.requests())) == ([], 1)
        assert machine.at("10.2.0.0/16"), "its pods are never the world"
        use(ours)
        await a_while()
        assert (heard(machine), len(machine.requests())) == (["b"], 2)


@pytest.mark.parametrize("use", [name_b, serve_by_b])
@in_fake_time
async def test_agent_subscribes_to_remote_cluster_used_before_clustermesh_sync(use: Callable[[Agent], None]) -> None:
    machine = Machine()
    async with agent(machine, mesh_nodes=LARGE) as ours:
        use(ours)
        async with mesh_service(machine, (B, C), B1, C1):
            await a_while()
        assert heard(machine) == ["b"]


@pytest.mark.parametrize(("routing", "most"), [(RoutingMode.OVERLAY, LARGE + 1), (RoutingMode.NATIVE, 0)])
@in_fake_time
async def test_agent_subscribes_to_all_clusters_in_small_mesh_or_with_native_routing(
    routing: RoutingMode, most: int
) -> None:
    machine = Machine(routing)
    async with mesh_service(machine, (B, C), B1, C1), agent(machine, mesh_nodes=most) as ours:
        assert (heard(machine), len(ours.sinks), len(ours.services.service_changed)) == (["b", "c"], 0, 0)


@in_fake_time
async def test_agent_unsubscribes_from_unused_clusters_in_large_clustermesh() -> None:
    machine = Machine(flows=["10.1.1.5", "8.8.8.8", "192.0.2.19"])
    begun = replace(B, scale=1), replace(C, scale=1)
    async with mesh_service(machine, begun, B1, C1) as service, agent(machine, mesh_nodes=LARGE):
        assert heard(machine) == ["b", "c"]
        service.clusters.commit(6, {"b": B, "c": C})
        await a_while()
        assert heard(machine) == []


@pytest.mark.parametrize(
    ("flows", "sockets"),
    [(["10.2.1.9"], []), ([B1.ipv4], []), ([], ["fd00:2:0:1::9"])],
    ids=["a pod with its pod", "a pod with its node", "the node with its pod"],
)
@in_fake_time
async def test_remote_cluster_with_flows_stays_subscribed_after_mesh_growth_and_restart(
    flows: list[str], sockets: list[str]
) -> None:
    machine = Machine(flows=flows, sockets=sockets)
    async with mesh_service(machine, (B,), B1, C1) as service:
        async with agent(machine, mesh_nodes=LARGE):
            before = machine.ipcache.written[:]
            service.clusters.commit(6, {"c": C})
            await a_while()
            assert machine.ipcache.written == [*before, {prefix("10.3.0.0/16"): machine.at("10.3.0.0/16")}]
        async with agent(machine, mesh_nodes=LARGE):
            assert (heard(machine), written(machine)) == (["b"], set())


@pytest.mark.parametrize(
    "row", [replace(B, cluster_id=1), replace(B, cluster_id=0), replace(B, cluster_id_bits=9)], ids=str
)
def test_remote_cluster_with_conflicting_identity_range_is_ignored(row: Cluster) -> None:
    """The remote cluster has a different cluster ID width, or the local cluster's ID."""
    hearing = ClusterSubscriptions(2048)
    hearing.set_clusters({"a": OURS, "b": row, "c": C})
    assert (hearing.subscribed, hearing.remotes) == ({"c"}, {"c": C})


def test_using_one_remote_cluster_subscribes_to_all_that_share_its_node_network() -> None:
    hearing = ClusterSubscriptions(0)
    hearing.set_clusters({"a": OURS, "b": B, "c": replace(C, node_networks=("192.0.2.0/24", *B.node_networks))})
    assert hearing.use_addresses({ip_to_int(B1.ipv4)})
    assert hearing.subscribed == {"b", "c"}
    hearing.set_clusters({"a": OURS})
    hearing.set_clusters({"a": OURS, "b": B, "c": C})
    assert not hearing.use_addresses({ip_to_int("192.0.2.200")})
    assert hearing.subscribed == set()
