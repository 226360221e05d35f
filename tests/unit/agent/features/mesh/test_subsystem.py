"""Tests the kernel state for remote clusters as they join and leave, after a restart, and without a
mesh.
"""

import asyncio
import logging
from collections.abc import Callable
from ipaddress import ip_network

import pytest
from msgspec.structs import replace

from cilia.abi import maps
from cilia.abi.enums import IpcacheFlag
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import EndpointId, Identity
from cilia.contracts.tables import PodAddresses, PodKey
from services.agent.base.address import ipv4_to_int, prefix
from services.agent.base.config import RoutingMode
from services.agent.core.ipcache.location import Location
from services.agent.core.routes.desired import Route
from tests.fakes.clock import in_fake_time
from tests.unit.agent.features.mesh.agent import DEAD_END, VXLAN, Machine, a_while, agent, mesh_service, written
from tests.unit.agent.features.mesh.rows import A2, B1, B2, C1, ME, OF_B, OURS, B, C, named

FOREIGN, UNPLACED, ROUTED = IpcacheFlag.FOREIGN, IpcacheFlag.UNPLACED, IpcacheFlag.ROUTED
WORD = 16 << 16 | 1
WEB = {PodKey(Identity(2 << 16 | 300), B1.name, EndpointId(1)): PodAddresses("10.2.1.9")}
each_routing = pytest.mark.parametrize("routing", RoutingMode)


@in_fake_time
async def test_overlay_mode_installs_one_route_per_remote_cluster_network() -> None:
    machine = Machine()
    async with mesh_service(machine, (B,), B1), agent(machine, (ME,)):
        tunnel = ipv4_to_int(B1.ipv4)
        assert machine.word == WORD
        assert machine.at("10.2.0.0/16") == machine.at("fd00:2::/48") == Location(OF_B, 0, FOREIGN | UNPLACED)
        assert machine.at("10.2.1.0/24") == machine.at("fd00:2:0:1::/64") == Location(OF_B, tunnel, FOREIGN)
        assert machine.at("10.2.1.1") == Location(Reserved.REMOTE_NODE, tunnel, FOREIGN)
        assert machine.at(B1.ipv4) == machine.at(B1.ipv6) == Location(Reserved.REMOTE_NODE, tunnel, FOREIGN | ROUTED)
        routes = {str(network): route.device for network, route in machine.routes.held.items()}
        assert routes == {"10.2.0.0/16": VXLAN, "fd00:2::/48": VXLAN}


@in_fake_time
async def test_native_routing_discards_traffic_to_remote_cluster_outside_its_pod_cidrs() -> None:
    machine = Machine(RoutingMode.NATIVE)
    async with mesh_service(machine, (B,), B1), agent(machine, (ME,)):
        assert machine.at("10.2.1.0/24") == Location(OF_B, 0, FOREIGN)
        assert {str(network): route[:2] for network, route in machine.routes.held.items()} == {
            "10.2.0.0/16": ("169.254.1.1", DEAD_END),
            "fd00:2::/48": ("fe80::1", DEAD_END),
            "10.2.1.0/24": (B1.ipv4, 2),
            "fd00:2:0:1::/64": (B1.ipv6, 2),
        }


@each_routing
@in_fake_time
async def test_pod_cidr_equal_to_cluster_network_gets_route(routing: RoutingMode) -> None:
    machine = Machine(routing)
    async with mesh_service(machine, (replace(C, pod_networks=C1.pod_cidrs),), C1), agent(machine, (ME,)):
        assert [route.device for route in machine.routes.held.values()] in ([VXLAN], [2])


@each_routing
@in_fake_time
async def test_datapath_cluster_id_config_is_set_while_remote_ipcache_entries_exist(routing: RoutingMode) -> None:
    machine = Machine(routing)
    async with agent(machine) as ours:
        before = dict(machine.ipcache.kernel), dict(machine.routes.held)
        write, words = machine.ipcache.write, set[int]()
        vars(machine.ipcache)["write"] = lambda changes: words.add(machine.word) or write(changes)  # type: ignore[func-returns-value]
        async with mesh_service(machine, (B, C), B1, C1) as service:
            await a_while()
            await ours.ipcache.put_pods(WEB)
            assert machine.at("10.2.1.9")
            service.clusters.commit(6, {}, ["a", "b", "c"])
            await a_while()
        assert (machine.ipcache.kernel, machine.routes.held) == before
        assert (words, machine.word, len(ours.renewals)) == ({WORD}, 0, 2)
        assert not list(ours.subsystem.statuses())


@in_fake_time
async def test_routes_to_departed_cluster_are_removed_before_its_ipcache_entries() -> None:
    machine = Machine(RoutingMode.NATIVE)
    async with mesh_service(machine, (B, C), B1, C1) as service, agent(machine, (ME,)) as ours:
        may_write = asyncio.Event()

        async def late(function: Callable[..., object], *arguments: object) -> object:
            await may_write.wait()
            return function(*arguments)

        vars(ours.routes)["_in_thread"] = late
        service.clusters.commit(6, {}, ["b"])
        await a_while()
        assert ip_network("10.2.1.0/24") in machine.routes.held
        assert machine.at("10.2.0.0/16") == Location(OF_B, 0, FOREIGN | UNPLACED)
        may_write.set()
        await a_while()
        assert (ip_network("10.2.1.0/24") in machine.routes.held, machine.at("10.2.0.0/16")) == (False, None)


@in_fake_time
async def test_agent_without_clustermesh_does_not_keep_polling_for_it(caplog: pytest.LogCaptureFixture) -> None:
    """Otherwise thousands of agents would keep polling for a component that does not exist."""
    machine = Machine()
    with caplog.at_level(logging.WARNING):
        async with agent(machine) as ours:
            await asyncio.sleep(3600)
            assert (len(machine.broker.sent), len(machine.requests())) == (2, 1), (
                "the question, and that nobody is there"
            )
            assert (caplog.records, list(ours.subsystem.statuses()), machine.word) == ([], [], 0)


@each_routing
@in_fake_time
async def test_restarted_agent_keeps_remote_cluster_state_until_fully_synced(routing: RoutingMode) -> None:
    """The mesh component is down, then slow. Local entries are pruned in the meantime."""
    machine = Machine(routing)
    async with mesh_service(machine, (B, C), B1, B2, C1), agent(machine) as former:
        await former.ipcache.put_pods(WEB)
    async with agent(machine, (ME,)) as ours:
        ours_alone = {prefix(each) for each in ("10.1.2.0/24", "10.1.2.1", A2.ipv4, *A2.addresses, "10.2.1.9")}
        assert written(machine) == ours_alone
        assert machine.routes.written == [{ip_network("10.1.2.0/24"): None}]
        assert "until the mesh and policy components respond" in next(iter(ours.subsystem.statuses())).last_error
        await ours.ipcache.put_pods(WEB)
        assert machine.at("10.2.1.9"), "a pod needs no row of its node"

        machine.ipcache.written.clear()
        machine.broker.loses = lambda message: ".snapshot.remote-nodes" in message.subject
        async with mesh_service(machine, (B,), B1):
            await asyncio.sleep(600)
            assert (written(machine), len(machine.routes.written), machine.word) == (set(), 1, WORD)
            machine.broker.loses = lambda _: False
            await a_while()
        gone = ("10.2.2.0/24", "10.2.2.1", B2.ipv4, "10.3.0.0/16", "10.3.1.0/24", "10.3.1.1", C1.ipv4)
        assert [each for batch in machine.ipcache.written for each in batch.values()] == [None] * len(gone)
        assert written(machine) == set(map(prefix, gone))
        routes = gone[3:4] if routing is RoutingMode.OVERLAY else (gone[0], *gone[3:5])
        assert machine.routes.written[1:] == [dict.fromkeys(map(ip_network, routes))]
        assert [(loop.pending, loop.last_error) for loop in ours.subsystem.statuses()] == [(0, "")]


@in_fake_time
async def test_leaving_mesh_during_agent_downtime_clears_remote_state() -> None:
    machine = Machine()
    async with agent(machine):
        before = dict(machine.ipcache.kernel), dict(machine.routes.held)
        async with mesh_service(machine, (B,), B1):
            await a_while()
    async with mesh_service(machine, ()) as service:
        service.clusters.commit(6, {}, [OURS.name])
        async with agent(machine):
            assert (machine.ipcache.kernel, machine.routes.held, machine.word) == (*before, 0)


@in_fake_time
async def test_local_pod_cidr_overrides_remote_ipcache_entries_and_routes() -> None:
    machine = Machine(RoutingMode.NATIVE)
    async with mesh_service(machine, (B,), B1), agent(machine) as ours:
        await ours.ipcache.put_pods(WEB)
        ours.feed(named(replace(A2, pod_cidrs=("10.2.0.0/23",))))
        await a_while()
        assert (machine.at("10.2.1.0/24"), machine.at("10.2.1.9")) == (None, None)
        assert ip_network("10.2.1.0/24") not in machine.routes.held
        assert machine.routes.held[ip_network("10.2.0.0/23")] == Route(A2.ipv4, 2, "10.1.1.1")


@in_fake_time
async def test_datapath_cluster_id_config_drift_is_repaired_and_reported() -> None:
    machine = Machine()
    async with mesh_service(machine, (B,), B1), agent(machine) as ours:
        look = ours.drift_checks.groups["address"].checks["numbering"]
        assert await look() == []
        machine.objects.loaded.array(maps.NUMBERING).store_u32(0, 0)
        assert (len(list(await look())), machine.word, len(ours.renewals)) == (1, WORD, 2)


@each_routing
@pytest.mark.parametrize("leaving", [[], ["b"]], ids=["a new id", "the id of one that left"])
@in_fake_time
async def test_traffic_of_newly_meshed_cluster_is_dropped_until_policy_includes_it(
    routing: RoutingMode, leaving: list[str]
) -> None:
    machine, new = Machine(routing, policy=5), replace(C, cluster_id=B.cluster_id) if leaving else C
    async with mesh_service(machine, (B,), B1) as service, agent(machine):
        service.clusters.commit(6, {"c": new}, leaving)
        service.nodes.commit(6, named(C1, B2))
        await a_while()
        assert machine.at("10.3.0.0/16") == Location(new.numbering.unknown_pod, 0, FOREIGN | UNPLACED)
        assert not machine.at("10.3.1.0/24")
        assert leaving or machine.at("10.2.2.0/24"), "the others don't wait"
        machine.policy = 6
        await a_while()
        assert machine.at("10.3.1.0/24")


@in_fake_time
async def test_restarted_agent_keeps_remote_clusters_while_policy_component_is_down() -> None:
    machine = Machine()
    async with mesh_service(machine, (B,), B1):
        async with agent(machine):
            machine.policy = 4
        async with agent(machine):
            machine.policy = 5
            await a_while()
            assert (written(machine), machine.routes.written) == (set(), [])
