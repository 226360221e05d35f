"""Tests the agent's garbage collection, quotas and connection records on real conntrack entries of
Service flows.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing

import pytest

from cilia.abi import maps
from cilia.abi.enums import CtRole
from cilia.abi.offsets import FlowAccountOffset
from cilia.abi.structs import Backend, Event
from cilia.contracts.flow_events import Flow
from cilia.contracts.services import Algorithm, ServicePort
from laboratory.datapath.packets import sent
from laboratory.datapath.rig import mapped
from laboratory.service_maps import service_view, set_services
from services.agent.base.address import ip_to_int
from services.agent.core.api.mapview import dump_map
from services.agent.core.conntrack.gc import FlowTable
from services.agent.core.flows.records.exporter import name_records
from services.agent.core.flows.records.meter import TrafficMeter, TrafficReading
from tests.bpf.datapath.masquerading import idle
from tests.bpf.datapath.test_quota import Agent
from tests.bpf.internal.scene import BACK_PORT, FRONT_PORT, PORT, Scene


@pytest.fixture
def agent(tcp: Scene) -> Iterator[Agent]:
    with closing(Agent(tcp.node)) as made:
        yield made
        made.leave()


async def test_pre_dnat_conntrack_entry_expires_with_its_post_dnat_entry(udp: Scene, agent: Agent) -> None:
    udp.serve(udp.client)
    udp.reach(port=PORT + 1)
    udp.serve(udp.local)
    for target in (udp.vip, udp.other_vip, udp.local):
        udp.send(udp.forth(target))
    fronts = {key for key, entry in udp.flows.items() if entry.role & CtRole.FRONT}
    idle(udp.node, 100, fronts.__contains__)
    await agent.gc.sweep()
    assert len(udp.flows.items()) == agent.held(udp.client, family=udp.is_ipv6) == 8
    idle(udp.node, 100)
    await agent.gc.sweep()
    assert len(udp.flows.items()) == agent.held(udp.client, family=udp.is_ipv6) == 0


@pytest.mark.parametrize("gone", ["client", "remote"])
async def test_service_conntrack_entries_are_removed_with_client_or_backend_pod(
    tcp: Scene, agent: Agent, gone: str
) -> None:
    tcp.serve(tcp.remote)
    tcp.reach("S")
    await agent.gc.sweep()
    assert agent.gc.peers == {ip_to_int(tcp.remote.address)}
    agent.gc.purge(ip_to_int(getattr(tcp, gone).address))
    await agent.gc.sweep()
    assert not tcp.flows.items()


def test_conntrack_gc_spares_new_connection_reusing_closed_ports(tcp: Scene) -> None:
    tcp.serve(tcp.local)
    tcp.connect(tcp.local)
    tcp.close(tcp.local)
    dead = dict(tcp.flows.items())
    tcp.connect(tcp.local)
    assert FlowTable(tcp.flows, list, int, 0).remove(dead) == 0


@pytest.mark.parametrize("last", ["client", "backend"])
async def test_closing_service_connection_frees_its_conntrack_entries_when_pod_nears_quota(
    tcp: Scene, agent: Agent, last: str
) -> None:
    await agent.gc.sweep()
    with tcp.node.objects.array(maps.FLOW_ACCOUNT) as account:
        account.store_u32(0, 8, FlowAccountOffset.CAPACITY + 4 * tcp.is_ipv6)
    tcp.serve(tcp.local)
    tcp.connect(tcp.local)
    assert not tcp.reach("S", PORT + 1)
    assert agent.held(tcp.client, family=tcp.is_ipv6) == 2
    if last == "client":
        tcp.close(tcp.local)
    else:
        tcp.send(tcp.back(tcp.local, "R"), tcp.local)
    assert len(tcp.flows.items()) == agent.held(tcp.client, family=tcp.is_ipv6) == 0


async def test_conntrack_gc_recounts_connections_per_backend_across_all_flow_tables(udp: Scene, agent: Agent) -> None:
    udp.serve(udp.local, algorithm=Algorithm.LEAST_LOADED)
    for port in range(PORT, PORT + 3):
        udp.reach(port=port)
    idle(udp.node, 100, lambda key: PORT in key.port)
    others = {Backend(1, mapped(each.address), BACK_PORT, 17): 10 for each in (udp.local, udp.remote)}
    agent.gc.loads._count_others = lambda: others
    await agent.gc.sweep()
    assert udp.loads() == [10, 12]
    others.clear()
    idle(udp.node, 100)
    await agent.gc.sweep()
    assert udp.loads() == []


@pytest.mark.parametrize("place", ["local", "client"])
async def test_service_connection_is_reported_once_with_total_bytes_and_service_ip(
    udp: Scene, agent: Agent, place: str
) -> None:
    meter, backend, named = TrafficMeter(agent.clock.now()), getattr(udp, place), list[Event]()

    def scan() -> list[TrafficReading]:
        return [each for batch in meter.scan(agent.gc.batches(), agent.clock.now()) for each in batch]

    async def name(events: Sequence[Event]) -> list[Flow]:
        named.extend(events)
        return []

    udp.serve(backend)
    for _ in range(4):
        udp.reach()
    (reading,) = scan()
    assert reading.sent_bytes == 4 * len(udp.forth(udp.vip))
    await name_records([reading], name, 0)
    ends = [mapped(each.address) for each in (udp.client, backend, udp.vip)]
    assert [(each.source, each.destination, each.frontend, each.frontend_port) for each in named] == [
        (*ends, FRONT_PORT)
    ]
    udp.flows.delete(udp.entry(CtRole.FRONT)[0])
    assert scan() == []


def test_conntrack_dump_shows_address_of_matching_pre_or_post_dnat_entry(udp: Scene) -> None:
    udp.serve(udp.local)
    udp.reach()
    shown = {value["role"]: value["twin.address"] for _, value in dump_map(udp.node.objects, udp.flows.name, 9).entries}
    assert shown == {CtRole.FRONT: udp.local.address, CtRole.BACK: udp.vip.address}


async def test_closed_service_connections_cannot_exceed_conntrack_quota(tcp: Scene, agent: Agent) -> None:
    await agent.gc.sweep()
    with tcp.node.objects.array(maps.FLOW_ACCOUNT) as account:
        account.store_u32(0, 8, FlowAccountOffset.CAPACITY + 4 * tcp.is_ipv6)
    ports = tuple(ServicePort(f"p{port}", 6, port, BACK_PORT) for port in range(80, 90))
    set_services(tcp.node.objects, service_view([tcp.local.address], ports=ports))
    for port in range(80, 90):
        for flags in ("S", "FR"):
            tcp.send(sent(tcp.client, tcp.vip, tcp.header(PORT, port, flags)))
    assert 0 < len(tcp.flows.items()) == agent.held(tcp.client, family=tcp.is_ipv6) <= 3
