"""Tests errors and warnings for load-balancing objects that are valid but do not suit the cluster's
state.
"""

import pytest

from cilia.model.allocation.errors import BadObject
from laboratory.balancing.manifests import Manifest, address_pool
from services.loadbalancer.changes.warnings import MAX_WARNINGS
from tests.unit.loadbalancer.world import POOL, SHARED, World, balancer, endpoint_slice, pool, service

NAMED = "service.cilia.io/pool"
OLD = "taken by Service shop/old"
THERE = (
    pool(),
    pool(10, 19, "off", disabled=True),
    pool(20, 29, "bank", serviceSelector={"matchLabels": {"of": "bank"}}),
    address_pool("within", blocks=[{"cidr": "192.0.2.0/24"}]),
    balancer(
        "old",
        SHARED,
        clusterIP="10.96.0.10",
        externalIPs=["198.51.100.1"],
        externalTrafficPolicy="Local",
        healthCheckNodePort=30001,
        ports=[{"port": 80, "nodePort": 30000, "hostPort": 8080}],
    ),
)


def at_nodes(**port: int) -> Manifest:
    return service(type="NodePort", ports=[{"port": 80, **port}])


def external(address: str) -> Manifest:
    return service(externalIPs=[address])


def asking(host: int, annotations: dict[str, str] | None = None, name: str = "web", policy: str = "Local") -> Manifest:
    return balancer(name, annotations, loadBalancerIP=f"203.0.113.{host}", externalTrafficPolicy=policy)


def foreign(address: str) -> Manifest:
    return balancer(loadBalancerClass="example.com/x") | {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}}


REFUSED = [
    (service(clusterIP="10.96.0.10"), "clusterIP", "10.96.0.10", OLD),
    (service(clusterIP="10.97.0.1"), "clusterIP", "10.97.0.1", "outside of 10.96.0.1-10.96.255.254"),
    (service(clusterIP="10.96.0.0"), "clusterIP", "10.96.0.0", "outside of"),
    (service(clusterIP="fd00:244::1"), "clusterIP", "fd00:244::1", "outside of"),
    (at_nodes(nodePort=30000), "nodePort", "30000", OLD),
    (at_nodes(nodePort=30001), "nodePort", "30001", OLD),
    (at_nodes(hostPort=8080), "hostPort", "8080", OLD),
    (at_nodes(hostPort=30000), "hostPort", "30000", OLD),
    (at_nodes(hostPort=22), "hostPort", "22", "reserved for the nodes"),
    (balancer(externalTrafficPolicy="Local", healthCheckNodePort=30000), "healthCheckNodePort", "30000", OLD),
    (external("198.51.100.1"), "ports[0].port", "80", f"at 198.51.100.1 is {OLD}"),
    (external("10.244.9.9"), "externalIPs", "10.244.9.9", "pod pool default"),
    (external("10.96.0.10"), "externalIPs", "10.96.0.10", "the ClusterIP range"),
    (external("192.0.2.2"), "externalIPs", "192.0.2.2", "node n2"),
    (external("8.8.8.8"), "externalIPs", "8.8.8.8", "external_networks"),
    (external("203.0.113.1"), "externalIPs", "203.0.113.1", "allocated to Service shop/old"),
    (external("203.0.113.20"), "externalIPs", "203.0.113.20", "pool bank"),
    (external("2001:db8::1"), "externalIPs", "2001:db8::1", "families"),
    (foreign("10.244.1.1"), "status", "10.244.1.1", "pod pool"),
    (foreign("203.0.113.5"), "status", "203.0.113.5", "pool public"),
    (balancer("web", {NAMED: "publik"}), NAMED, "publik", "public"),
    (asking(99), "loadBalancerIP", "203.0.113.99", "not in any pool"),
    (asking(5, {NAMED: "bank"}), "loadBalancerIP", "203.0.113.5", "outside of pool bank"),
    (asking(10), "loadBalancerIP", "203.0.113.10", "pool off, which is disabled"),
    (asking(20), "loadBalancerIP", "203.0.113.20", "does not select"),
    (asking(1), "loadBalancerIP", "203.0.113.1", f"{OLD}, and they have no sharing key"),
    (asking(1, SHARED), "ports[0].port", "80", OLD),
    (asking(1, SHARED, "bank/web"), "loadBalancerIP", "203.0.113.1", "other's namespace"),
    (asking(1, SHARED, policy="Cluster"), "loadBalancerIP", "203.0.113.1", "externalTrafficPolicy"),
    (balancer(loadBalancerIP="192.0.2.1"), "loadBalancerIP", "192.0.2.1", "node n1"),
    (pool(9, 9, "new"), "blocks", "203.0.113.9-203.0.113.9", "overlaps pool public"),
    (pool(2, 9), "blocks", "203.0.113.1", "in use by Service shop/old"),
    (address_pool("new", blocks=[{"cidr": "10.244.0.0/31"}]), "blocks", "10.244.0.0-10.244.0.1", "pod pool"),
    (address_pool("new", blocks=[{"cidr": "10.96.0.0/31"}]), "blocks", "10.96.0.0-10.96.0.1", "ClusterIP range"),
    (service(backends=["10.96.0.10"]), "backends", "10.96.0.10", "is a ClusterIP"),
    (endpoint_slice("10.96.0.10"), "endpoints", "10.96.0.10", "is a ClusterIP"),
]


@pytest.mark.parametrize(("document", "field", "value", "words"), REFUSED)
def test_rejected_load_balancer_object_allocates_nothing(
    document: Manifest, field: str, value: str, words: str
) -> None:
    world = World(external_networks=("192.0.0.0/2",))
    world.apply(*THERE)
    held = dict(world.cache.catalog.holders)
    with pytest.raises(BadObject, match=words) as refused:
        world.apply(service("innocent"), document)
    assert field in refused.value.problem.field
    assert refused.value.problem.value == value
    assert world.cache.catalog.holders == held


@pytest.mark.parametrize(
    ("key", "words"), [(POOL, "conflict: .* in use by Service shop/old"), ("x", "not_found: Service/shop/x")]
)
def test_deleting_in_use_or_unknown_load_balancer_object_is_rejected(world: World, key: str, words: str) -> None:
    world.apply(*THERE)
    with pytest.raises(BadObject, match=words):
        world.delete(key)


def test_external_ip_can_be_shared_on_different_port_or_protocol(world: World) -> None:
    world.apply(*THERE)
    udp = [{"port": 80, "protocol": "UDP", "hostPort": 8080}]
    world.apply(
        service("a", port=81, externalIPs=["198.51.100.1"]), service("b", ports=udp, externalIPs=["198.51.100.1"])
    )
    assert world.row("a").external_ips == world.row("b").external_ips == world.row("old").external_ips


@pytest.mark.parametrize(
    ("documents", "words"),
    [
        ([service(selector={"app": "wbe"})], "selects no pod in namespace shop"),
        ([service(selector={"pod-template-hash": "x"})], "spec.selector selects no pod in namespace shop"),
        ([service(ports=[{"port": 80, "targetPort": "http"}])], "no selected pod has a port named 'http'"),
        ([service(backends=["2001:db8::1"])], "IPv6 backends are not used"),
        ([balancer()], "pending: no IPv4 address"),
        ([endpoint_slice("198.51.100.1")], "no Service shop/web yet"),
        ([endpoint_slice("198.51.100.1"), service(ports=[{"port": 80}])], "no port named 'tcp'"),
    ],
)
def test_likely_misconfigured_load_balancer_objects_are_applied_with_warning(
    world: World, documents: list[Manifest], words: str
) -> None:
    world.pod(2)
    (warning,) = world.apply(service("sound"), *documents).warnings
    assert words in warning


def test_load_balancer_apply_returns_limited_number_of_warnings(world: World) -> None:
    assert len(world.apply(*(service(f"s{number}") for number in range(30))).warnings) == MAX_WARNINGS + 1
