"""Tests backend selection for new flows, in the kernel and as ``cilia service trace``
predicts it.
"""

import asyncio
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from cilia.abi import maps, structs
from cilia.abi.enums import DropReason, HostAddressKind
from cilia.contracts.loadbalancer import TraceService
from cilia.contracts.services import Algorithm, Backend, BackendState, Balancing, ServicePort
from cilia.kernel.datapath.clock import TICKS_PER_SECOND
from cilia.kernel.datapath.objects import LoadedObject, LoadOptions, load
from cilia.kernel.datapath.rcu import synchronize_rcu
from cilia.runtime.errors import Refused
from laboratory.service_maps import HERE, WEB, service_view, set_services
from services.agent.base.address import ip_text, parse_packed, unpack_ip
from services.agent.core.balancer.desired import build_entries
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.maps import ServiceMaps
from services.agent.core.balancer.tracer import FrontendLookup, Tracer
from tools.build import ROOT, compile_bpf

VIP, VIP6 = WEB.cluster_ips
PUBLIC, PUBLIC6 = WEB.balancer_ips
OWN, OTHER_NODE, CLIENT = "192.0.2.1", "192.0.2.2", "198.51.100.7"
PODS = [f"10.1.0.{number}" for number in range(1, 11)]
TO_VIP = TraceService(CLIENT, VIP, 80, source_port=40000)
NO_FRONTEND, REMOTE_NODE = 1, 6


class Chooser:
    """The kernel's choice, each time held against the trace."""

    def __init__(self, objects: LoadedObject) -> None:
        self.objects = objects
        self._program = objects.program("choose")

    def set(self, view: ServiceView) -> None:
        self._view = view
        set_services(self.objects, view)

    def run(self, flow: TraceService = TO_VIP) -> str | int:
        to = structs.FrontendKey(parse_packed(flow.address), flow.port, flow.protocol, flow.is_external)
        question = to.pack() + parse_packed(flow.source) + bytes(structs.BACKEND.size) + flow.source_port.to_bytes(2)
        result = self._program.test_run(bytes(14 + structs.FRONTEND.size) + question + bytes(2))
        return result.retval or ip_text(unpack_ip(result.packet[18:34]))

    def chances(self, flow: TraceService = TO_VIP) -> dict[str, float] | None:
        with closing(FrontendLookup(self.objects, OTHER_NODE.__eq__)) as frontends:
            tracer = Tracer(self.objects, frontends, {WEB.id: "web"}, {"web": self._view}, HERE)
            try:
                return {each.address: each.chance for each in asyncio.run(tracer.trace(flow)).backends if each.chance}
            except Refused:
                return None

    def choose(self, flow: TraceService = TO_VIP) -> str | int:
        chances, chosen = self.chances(flow), self.run(flow)
        assert chosen in chances if chances else isinstance(chosen, int)
        assert (chances is None) == (chosen == NO_FRONTEND)
        return chosen


@pytest.fixture(scope="module")
def compiled(tmp_path_factory: pytest.TempPathFactory) -> Path:
    target = tmp_path_factory.mktemp("choice") / "choice.o"
    compile_bpf(ROOT / "bpf/tests/choice.c", target)
    return target


@pytest.fixture
def node(compiled: Path) -> Iterator[Chooser]:
    sizes = {layout.name: 4096 for layout in (maps.FRONTENDS, maps.SLOTS, maps.MAGLEV, maps.BACKENDS, maps.AFFINITY)}
    with load(compiled, LoadOptions(variables={"ticks_per_second": TICKS_PER_SECOND}, max_entries=sizes)) as objects:
        with objects.map(maps.HOST_ADDRESSES) as own, objects.map(maps.IPCACHE) as ipcache:
            for address in (OWN, "127.0.0.1"):
                own.update(structs.HostAddressKey(parse_packed(address)), HostAddressKind.OWN)
            ipcache.update(
                structs.IpcacheKey(128, parse_packed(OTHER_NODE)), structs.IpcacheEntry(REMOTE_NODE, 0, 0, 0)
            )
        yield Chooser(objects)


@pytest.mark.parametrize("algorithm", Algorithm)
def test_service_flows_are_distributed_by_backend_weight(node: Chooser, algorithm: Algorithm) -> None:
    weighted = {pod: Backend(1, weight=weight) for pod, weight in zip(PODS, (10, 30, 60, 0), strict=False)}
    node.set(service_view(weighted, balancing=Balancing(algorithm)))
    got = Counter(node.run(TraceService(CLIENT, VIP, 80, source_port=port)) for port in range(30_000, 35_000))
    assert got == pytest.approx({PODS[0]: 500, PODS[1]: 1500, PODS[2]: 3000}, abs=200)


def test_new_backend_gets_all_new_flows_until_loads_are_equal(node: Chooser) -> None:
    balancing = Balancing(Algorithm.LEAST_LOADED)
    node.set(service_view(PODS[:2], balancing=balancing))
    assert Counter(node.choose() for _ in range(10)) == dict.fromkeys(PODS[:2], 5)
    node.set(service_view(PODS[:3], balancing=balancing))
    assert {node.choose() for _ in range(5)} == {PODS[2]}


@pytest.mark.parametrize(("client", "vip"), [(CLIENT, VIP), ("2001:db8::7", VIP6)])
@pytest.mark.parametrize("size", [251, 16_381])
def test_service_trace_predicts_maglev_backend(node: Chooser, client: str, vip: str, size: int) -> None:
    node.set(service_view([*PODS[:3], "fd01::1", "fd01::2", "fd01::3"], balancing=Balancing(Algorithm.MAGLEV, size)))
    flows = [TraceService(client, vip, 80, source_port=port) for port in range(40_000, 40_020)]
    assert all(node.chances(flow) == {node.run(flow): 1} for flow in flows)
    assert len(set(map(node.run, flows))) == 3


def test_maglev_affinity_works_without_affinity_map_entry(node: Chooser) -> None:
    """The hash alone keeps a client on one backend, so all nodes choose the same one."""
    node.set(service_view(PODS, balancing=Balancing(Algorithm.MAGLEV, affinity_seconds=60)))
    got = set()
    with node.objects.map(maps.AFFINITY) as affinities:
        for port in range(1, 20):
            got.add(node.choose(TraceService(CLIENT, OWN, 30080, source_port=port, is_external=True)))
            assert affinities.delete_many(list(affinities.keys())) == 1
    assert len(got) == 1


def test_session_affinity_holds_while_backend_accepts_new_flows(node: Chooser) -> None:
    """Session affinity follows the backend, even if the backend moves to another slot."""
    sticky = Balancing(affinity_seconds=600)
    node.set(service_view(PODS, balancing=sticky))
    first = str(node.choose())
    for others in (PODS[:3], PODS[7:], PODS):
        node.set(service_view([*others, first], balancing=sticky))
        assert node.chances() == {first: 1}
        assert {node.run() for _ in range(20)} == {first}
    draining = dict.fromkeys(PODS, Backend(1)) | {first: Backend(1, BackendState.TERMINATING)}
    node.set(service_view(draining, balancing=sticky))
    (second,) = {node.choose() for _ in range(10)}
    assert second != first
    assert len({node.run(TraceService(f"198.51.100.{n}", VIP, 80)) for n in range(100)}) > 1


@pytest.mark.parametrize(("idle_seconds", "stays"), [(500, True), (600, False)])
def test_session_affinity_expires_after_timeout_without_new_flows(
    node: Chooser, idle_seconds: int, stays: bool
) -> None:
    node.set(service_view(PODS, balancing=Balancing(affinity_seconds=600)))
    got = set()
    with node.objects.map(maps.AFFINITY) as affinities:
        for _ in range(20):
            got.add(node.choose())
            ((key, known),) = affinities.items()
            affinities.update(key, known._replace(used=(known.used - idle_seconds * TICKS_PER_SECOND) % (1 << 32)))
    assert (len(got) == 1) is stays


@pytest.mark.parametrize("denies", [False, True])
def test_service_source_ranges_filter_external_clients_of_lb_and_external_ips(node: Chooser, denies: bool) -> None:
    """A source range of one address family does not match clients of the other family."""
    for cidr, listed in (("198.51.100.0/29", {CLIENT}), ("::/0", {"2001:db8::7"})):
        balancing = Balancing(source_ranges=(cidr,), denies_ranges=denies)
        node.set(service_view([PODS[0], "fd01::1"], balancing=balancing, external_ips=("203.0.113.9",)))
        for client, to in (
            (CLIENT, PUBLIC),
            (CLIENT, "203.0.113.9"),
            ("198.51.100.8", PUBLIC),
            ("2001:db8::7", PUBLIC6),
        ):
            is_dropped = node.choose(TraceService(client, to, 80, is_external=True)) == DropReason.SOURCE_RANGE
            assert is_dropped == ((client in listed) == denies)
            assert isinstance(node.choose(TraceService(client, to, 80)), str)
        assert node.choose(TraceService(CLIENT, OWN, 30080, is_external=True)) == PODS[0]


def test_source_ranges_guard_node_ports_and_host_ports_from_external_clients_only(node: Chooser) -> None:
    ports, balancing = (
        (ServicePort("", 6, 80, node_port=30080, host_port=81),),
        Balancing(source_ranges=(CLIENT + "/32",)),
    )
    node.set(service_view(PODS[:1], ports=ports, balancing=balancing, guards_node_ports=True))
    for port in (30080, 81):
        assert node.choose(TraceService("198.51.100.8", OWN, port, is_external=True)) == DropReason.SOURCE_RANGE
        assert node.choose(TraceService(CLIENT, OWN, port, is_external=True)) == PODS[0]
        assert node.choose(TraceService("198.51.100.8", OWN, port)) == PODS[0]


def test_service_frontend_lookup_depends_on_client_origin_and_protocol(node: Chooser) -> None:
    node.set(service_view(PODS, ports=(ServicePort("", 6, 80, node_port=30080, host_port=81),)))
    found = {
        (address, port, is_external)
        for address in (VIP, PUBLIC, OWN, OTHER_NODE, CLIENT, "127.0.0.1", "0.0.0.0")
        for port in (80, 81, 30080)
        for is_external in (False, True)
        if node.choose(TraceService(CLIENT, address, port, is_external=is_external)) != NO_FRONTEND
    }
    by_all = {(*to, is_external) for to in ((PUBLIC, 80), (OWN, 81), (OWN, 30080)) for is_external in (False, True)}
    assert found == by_all | {(VIP, 80, False), (OTHER_NODE, 30080, False)}
    assert node.choose(TraceService(CLIENT, VIP, 80, protocol=17)) == NO_FRONTEND


@pytest.mark.parametrize("is_internal", [False, True])
def test_internal_and_external_traffic_policies_apply_independently(node: Chooser, is_internal: bool) -> None:
    """The internal and the external traffic policy each apply only to their own kind of traffic."""
    balancing = Balancing(internal_local=is_internal, external_local=not is_internal)
    node.set(service_view({PODS[0]: Backend(1, node="there")}, balancing=balancing))
    ways = [(VIP, 80, False), (PUBLIC, 80, False), (OWN, 30080, False), (PUBLIC, 80, True), (OWN, 30080, True)]
    got = {way: node.choose(TraceService(CLIENT, way[0], way[1], is_external=way[2])) for way in ways}
    assert [way for way in ways if got[way] == DropReason.NO_BACKEND] == (ways[:1] if is_internal else ways[3:])


@pytest.mark.parametrize("algorithm", [Algorithm.RANDOM, Algorithm.MAGLEV])
def test_backend_selection_stays_correct_during_service_updates(node: Chooser, algorithm: Algorithm) -> None:
    """Lookups stay correct while another service reuses the map memory that this one frees."""
    balancing = Balancing(algorithm, 251)
    other = {"id": 2, "cluster_ips": ("10.96.0.11",), "balancer_ips": (), "ports": (ServicePort("", 6, 80),)}
    node.set(service_view(PODS, balancing=balancing))

    async def switch() -> None:
        with closing(ServiceMaps(node.objects)) as kernel:
            for turn in range(300):
                ours = service_view(PODS[turn % 10 :], balancing=balancing)
                theirs = service_view([f"10.2.0.{turn % 7}"], "default/other", **other)
                assert not kernel.write({1: build_entries(ours, HERE), 2: build_entries(theirs, HERE)}).refused
                if turn % 37 == 0:
                    await kernel.sweep(lambda: asyncio.to_thread(synchronize_rcu))

    with ThreadPoolExecutor() as threads:
        switching, got = threads.submit(asyncio.run, switch()), {node.run()}
        while not switching.done():
            got.add(node.run())
        switching.result()
    assert got <= set(PODS)
