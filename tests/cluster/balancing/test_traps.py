"""Service edge cases that have caused bugs in other load balancers, tested with real traffic."""

from contextlib import closing
from ipaddress import ip_address
from itertools import product

import pytest

from cilia.contracts.loadbalancer import DeleteServices, ServicesChanged
from laboratory.balancing.clients import DISTINCT_PORTS, REFUSED, SILENT, Flow, Target, ask, outcome, reset_on_close
from laboratory.balancing.manifests import EXTERNAL_IPS, address_pool, endpoint_slices
from laboratory.balancing.site import Site
from laboratory.policies import Policies
from laboratory.wait import block_until
from services.agent.core.balancer.frontends import Kind
from tests.cluster.balancing.churn import TERMINATING
from tests.cluster.balancing.flows import expect, frames_of, open_flows, ways_of

pytestmark = pytest.mark.cluster

PUBLIC = (Kind.NODE_PORT, Kind.LOAD_BALANCER)
DENY_INGRESS = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed, namespace: shop}
spec: {podSelector: {matchLabels: {app: client}}, policyTypes: [Ingress]}
"""


@pytest.mark.parametrize(("affinity", "backends"), [("ClientIP", 1), ("None", 3)])
def test_session_affinity_selects_same_backend_through_every_node(site: Site, affinity: str, backends: int) -> None:
    row = site.expose("web", {"lb-algorithm": "maglev"}, sessionAffinity=affinity)
    for by_each_node in zip(*(site.targets(row, Kind.NODE_PORT, node=pod.node) for pod in site.web), strict=True):
        assert len({ask(site.world, target).backend for target in by_each_node * 17}) == backends


def test_terminating_backend_keeps_flows_and_gets_new_flows_only_as_fallback(site: Site) -> None:
    """A terminating backend keeps its connections, and gets new ones only if none is ready."""
    ways = site.ways(site.expose(selector=None))
    other, old, _ = site.web
    ended, unready = TERMINATING | {"serving": False}, {"ready": False, "serving": False}

    def have(of_old: dict[str, bool], of_other: dict[str, bool]) -> None:
        conditions = dict.fromkeys(old.addresses, of_old) | dict.fromkeys(other.addresses, of_other)
        site.services.apply(*endpoint_slices("web", conditions))

    have({}, unready)
    with open_flows(ways) as flows:
        for of_old, of_other, wanted in (
            ({"ready": True}, TERMINATING, old.name),
            (TERMINATING, {}, other.name),
            (TERMINATING, unready, old.name),
            ({"ready": False, "terminating": True}, ended, old.name),
            (ended, TERMINATING, other.name),
            (ended, unready, REFUSED),
        ):
            have(of_old, of_other)
            expect(ways, wanted)
            assert {flow.ask().backend for flow in flows} == {old.name}


def test_new_udp_socket_with_a_used_port_avoids_the_terminating_backend(site: Site) -> None:
    row, (other, old, _) = site.expose(selector=None), site.web
    ways = ways_of([site.client], [each for each in site.targets(row, Kind.CLUSTER_IP) if each.protocol == "udp"])
    ports = [next(DISTINCT_PORTS) for _ in ways]

    def backends() -> set[str]:
        return {ask(*way, source_port=port).backend for way, port in zip(ways, ports, strict=True)}

    site.services.apply(*endpoint_slices("web", {address: {} for address in old.addresses}))
    assert backends() == {old.name}
    with open_flows(ways) as flows:
        assert {flow.ask().backend for flow in flows} == {old.name}
        conditions = dict.fromkeys(old.addresses, TERMINATING) | {address: {} for address in other.addresses}
        site.services.apply(*endpoint_slices("web", conditions))
        assert backends() == {other.name}
        assert {flow.ask().backend for flow in flows} == {old.name}


def test_restarted_agent_prunes_service_state_only_after_full_sync(site: Site) -> None:
    """A restarted agent removes stale services only after it has received the complete tables."""
    cluster, row, stale = site.cluster, site.expose(selector=None), site.expose("stale", selector={"name": "web1"})
    for number, pod in enumerate(site.web):
        site.services.apply(*endpoint_slices("web", {address: {} for address in pod.addresses}, str(number)))
    to_stale = ways_of([site.client, site.world], site.targets(stale, Kind.NODE_PORT))
    with open_flows(site.ways(row) * 8) as flows:
        before = [flow.ask() for flow in flows]
        assert len({answer.backend for answer in before}) == len(site.web)
        cluster.kill("agent/node1")
        site.services.call("delete", DeleteServices(("Service/shop/stale",)), ServicesChanged)
        cluster.freeze("service/loadbalancer-1")
        try:
            cluster.start("agent/node1")
            assert [flow.ask() for flow in flows] == before
            expect(to_stale, "shop/web1")
        finally:
            cluster.thaw("service/loadbalancer-1")
        block_until(lambda: outcome(*to_stale[0]) == REFUSED)
        expect(to_stale, REFUSED)
        assert [flow.ask() for flow in flows] == before
    block_until(lambda: not any(cluster.problems().values()))


def test_external_traffic_policy_affects_only_external_clients(site: Site) -> None:
    """externalTrafficPolicy: Local does not restrict clients inside the cluster."""
    row = site.expose(selector={"name": "web2"}, externalTrafficPolicy="Local")
    expect(ways_of([site.client, site.node], site.targets(row, Kind.CLUSTER_IP, *PUBLIC)), "shop/web2")
    expect(ways_of([site.world], site.targets(row, *PUBLIC)), REFUSED)
    site.route_via("node2")
    for target in site.targets(row, *PUBLIC, node="node2"):
        assert ask(site.world, target)[:2] == ("shop/web2", site.world.addresses[target.is_ipv6])


def test_internal_traffic_policy_affects_only_cluster_ip(site: Site) -> None:
    row = site.expose(selector={"name": "web2"}, internalTrafficPolicy="Local")
    expect(ways_of([site.client, site.node], site.targets(row, Kind.CLUSTER_IP)), REFUSED)
    expect(ways_of([site.web[1], site.cluster.host("node2")], site.targets(row, Kind.CLUSTER_IP)), "shop/web2")
    expect(ways_of([site.client, site.node, site.world], site.targets(row, *PUBLIC)), "shop/web2")


def test_service_without_backends_rejects_connections_at_ingress_node(site: Site, policies: Policies) -> None:
    policies.apply(DENY_INGRESS)
    row = site.expose(selector={"app": "late"})
    frontends = [ip_address(each).packed for each in row.cluster_ips + row.balancer_ips]
    world = [ip_address(each).packed for each in site.world.addresses]
    for client in (site.client, site.node, site.world):
        with frames_of(site.node.network, "eth0") as frames:
            expect([way for way in site.ways(row) if way.client is client], REFUSED)
        if client is not site.world:  # its connections of an earlier test may still send late segments
            frames = [frame for frame in frames if not any(address in frame for address in world)]
        assert any(address in frame for address, frame in product(frontends, frames)) == (client is site.world)
    late = site.add_backend("node2", "late", "late")
    block_until(lambda: outcome(*site.ways(row)[0]) == late.name)
    assert site.services.wait().complete
    expect(site.ways(row), late.name)


@pytest.mark.parametrize("policy", ["allow", "deny"])
def test_source_ranges_restrict_public_addresses_and_node_ports(site: Site, policy: str) -> None:
    """Source ranges restrict external clients at every frontend that serves them."""
    for ranges, has_world in (
        (["198.51.100.0/24", "2001:db8:100::/64"], (True, True)),
        (["192.0.2.0/24", "2001:db8:200::/64"], (False, False)),
        (["0.0.0.0/0"], (True, False)),
        (["::/0"], (False, True)),
    ):
        site.services.apply(address_pool("external", blocks=[{"start": each, "stop": each} for each in EXTERNAL_IPS]))
        spec = {"selector": {"name": "web2"}, "externalIPs": EXTERNAL_IPS, "loadBalancerSourceRanges": ranges}
        row = site.expose("web", {"src-ranges-policy": policy}, **spec)
        guarded = site.targets(row, Kind.LOAD_BALANCER, Kind.EXTERNAL_IP, Kind.NODE_PORT)
        barred = ways_of([site.world], [each for each in guarded if has_world[each.is_ipv6] == (policy == "deny")])
        every = site.ways(row) + ways_of([site.client, site.node, site.world], site.targets(row, Kind.EXTERNAL_IP))
        if barred:
            expect(barred, SILENT)
        expect([way for way in every if way not in barred], "shop/web2")


def test_node_and_a_relayed_client_can_use_one_source_port_in_turn(site: Site) -> None:
    row, backend = site.expose("web", {"forwarding-mode": "snat"}, selector=None), site.web[1]
    site.services.apply(*endpoint_slices("web", {address: {} for address in backend.addresses}))

    def ask_once(client, target: Target, source_port: int):
        with closing(Flow(client, target, source_port=source_port)) as flow:
            reset_on_close(flow.socket)
            return flow.ask()

    for outer, inner in zip(site.targets(row, Kind.NODE_PORT), site.targets(row, Kind.CLUSTER_IP), strict=True):
        client_port = next(DISTINCT_PORTS)
        relayed = ask_once(site.world, outer, client_port)
        assert ask_once(site.node, inner, relayed.source_port) == relayed
        assert ask_once(site.world, outer, client_port).backend == backend.name
