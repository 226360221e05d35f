"""Tests each kind of client, Service frontend and mode, and the source address that the backend
sees.
"""

import errno
from collections.abc import Iterator
from contextlib import closing
from itertools import product

import pytest

from cilia.abi import maps
from cilia.abi.enums import Hook, Outcome
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import ip
from cilia.contracts.services import Service
from cilia.kernel.datapath.per_cpu_map import PerCpuMap
from laboratory.balancing.clients import (
    DISTINCT_PORTS,
    SILENCE_SECONDS,
    Answer,
    ClientPath,
    Flow,
    Target,
    ask,
    distinct_flow,
    outcome,
)
from laboratory.balancing.manifests import ANY_EXTERNAL_IP, EXTERNAL_IPS, TARGET_PORT
from laboratory.balancing.site import Site
from laboratory.pool import Configuration
from services.agent.core.balancer.frontends import Kind
from tests.cluster.balancing.flows import frames_of, ways_of

pytestmark = pytest.mark.cluster

HOOKS = {"tc": (), "xdp": (("balancer-xdp", "true"),), "sockets": (("balancer-sockets", "pods"),)}
MODES = [*product(("overlay", "native"), ("tc", "xdp")), ("overlay", "sockets")]
PUBLIC = (Kind.NODE_PORT, Kind.LOAD_BALANCER, Kind.EXTERNAL_IP)
SIZES = {"tcp": (1, 100_000), "udp": (1, 1200, 4000)}
"""Bytes of the questions of a flow: the last take many segments, or fragments."""
every_service = pytest.mark.parametrize(("forwarding", "backend"), list(product(("snat", "dsr"), ("web1", "web2"))))
CLUSTER_CONFIGS = {
    f"{routing}-{hook}": Configuration(
        external_host=True, routing=routing, agent_settings=HOOKS[hook], loadbalancer_settings=ANY_EXTERNAL_IP
    )
    for routing, hook in MODES
}


@pytest.fixture
def row(site: Site, forwarding: str, backend: str) -> Service:
    return site.expose("web", {"forwarding-mode": forwarding}, selector={"name": backend}, externalIPs=EXTERNAL_IPS)


def ask_within_mtu(flow: Flow, size: int) -> Answer:
    """Ask, and once more if the path's MTU was told in answer: no router fragments IPv6."""
    try:
        return flow.ask(size)
    except OSError as error:
        if error.errno != errno.EMSGSIZE or not flow.target.is_ipv6:
            raise
    return flow.ask(size)


def flaws(ways: list[ClientPath], backend: str, sources: tuple[str, ...]) -> Iterator[str]:
    """Yield the ways by which another than the backend answers, or it sees another source."""
    for way in ways:
        try:
            with closing(distinct_flow(way)) as flow:
                answers = {ask_within_mtu(flow, size) for size in SIZES[way.target.protocol]}
        except OSError as error:
            yield f"{way}: {error}"
            return  # each would take all of its time
        if len(answers) > 1 or any(each.backend != f"shop/{backend}" or each.source not in sources for each in answers):
            yield f"{way}: {answers}"


def inner_ways(site: Site, row: Service, client: Machine) -> list[ClientPath]:
    of_others = [target for node in ("node2", "node3") for target in site.targets(row, Kind.NODE_PORT, node=node)]
    return ways_of([client], site.targets(row, Kind.CLUSTER_IP, *PUBLIC) + of_others)


def forwarded_by_xdp(site: Site) -> int:
    with PerCpuMap.open_pinned(site.cluster.layout.pins / "node1", maps.METRICS) as metrics:
        counted = metrics.lookup(Outcome.FORWARDED * Hook.HOOKS + Hook.XDP)
    return counted.packets if counted else 0


@every_service
def test_backend_sees_source_ip_of_client_pod(site: Site, row: Service, backend: str) -> None:
    assert not list(flaws(inner_ways(site, row, site.client), backend, site.client.addresses))


@every_service
def test_backend_sees_same_source_ip_for_node_client_with_and_without_service(
    site: Site, row: Service, backend: str
) -> None:
    (pod,) = (pod for pod in site.web if pod.endpoint.name == backend)
    sources = tuple(ask(site.node, Target(address, TARGET_PORT)).source for address in pod.addresses)
    assert not list(flaws(inner_ways(site, row, site.node), backend, sources))


@every_service
def test_backend_sees_external_client_ip_unless_snat_forwards_to_other_node(
    site: Site, row: Service, forwarding: str, backend: str
) -> None:
    seen_as = site.node if (forwarding, backend) == ("snat", "web2") else site.world
    assert not list(flaws(ways_of([site.world], site.targets(row, *PUBLIC)), backend, seen_as.addresses))


@pytest.mark.parametrize(("forwarding", "backend"), [("snat", "web2"), ("dsr", "web2"), ("hybrid", "web2")])
def test_service_replies_return_through_ingress_node_only_in_snat_mode(
    site: Site, row: Service, forwarding: str, configuration: Configuration
) -> None:
    has_xdp = configuration.agent_settings == HOOKS["xdp"]
    for way in ways_of([site.world], site.targets(row, *PUBLIC)):
        is_direct = forwarding == "dsr" or (forwarding, way.target.protocol) == ("hybrid", "tcp")
        before = forwarded_by_xdp(site)
        with frames_of(site.cluster.layout.hub, "to-node1") as frames, closing(distinct_flow(way)) as flow:
            for _ in range(20):
                flow.ask()
        assert any(b"shop/web2 " in frame for frame in frames) != is_direct, way
        assert (forwarded_by_xdp(site) > before) == has_xdp, way


def test_cluster_ip_is_unreachable_from_outside(site: Site) -> None:
    row, hub = site.expose(), f"-n {site.cluster.layout.hub}"
    routes = [f"{address} via {via}" for address, via in zip(row.cluster_ips, site.node.addresses, strict=True)]
    ip(hub, [f"route add {route}" for route in routes])
    try:
        outcomes = {outcome(site.world, each, seconds=SILENCE_SECONDS) for each in site.targets(row, Kind.CLUSTER_IP)}
    finally:
        ip(hub, [f"route del {route}" for route in routes])
    assert outcomes.isdisjoint(pod.name for pod in site.web)


@every_service
def test_client_port_is_reusable_across_frontends_of_same_backend(site: Site, row: Service, backend: str) -> None:
    port = next(DISTINCT_PORTS)
    for way in (way for way in site.ways(row) * 2 if way.target.protocol == "udp"):
        with closing(Flow(*way, source_port=port)) as flow:
            assert flow.ask().backend == f"shop/{backend}", way
    for way in ways_of([site.world], [each for each in site.targets(row, *PUBLIC) if each.protocol == "tcp"]):
        with closing(Flow(*way, source_port=port)) as flow:
            assert (flow.retransmissions(), flow.ask().backend) == (0, f"shop/{backend}"), way
            flow.finish()
