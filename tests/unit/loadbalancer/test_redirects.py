"""Local redirect policies: their ports, their confinement and their status."""

import pytest

from cilia.contracts.tables import Pool
from cilia.manifests.errors import BadPolicy
from cilia.runtime.errors import Refused
from laboratory.balancing.manifests import Manifest
from tests.unit.loadbalancer.world import KEYS, World, pool, service
from tests.unit.model.balancing.objects import REDIRECT, ports, redirect

KEY, ROW = f"{REDIRECT}/shop/cache", "shop/cache.local-redirect"
DNS = [{"name": "tcp", "port": 53}, {"name": "udp", "port": 53, "protocol": "UDP"}, {"name": "stats", "port": 9153}]
TCP, UDP = {"port": "53", "protocol": "TCP"}, {"port": "53", "protocol": "UDP"}


@pytest.fixture
def world() -> World:
    return World(redirect_networks=("0.0.0.0/0",))


def problem(world: World) -> str:
    assert world.restarted().tables.conditions.rows == world.cache.tables.conditions.rows
    assert world.restarted().tables.services == world.tables.services
    return world.cache.tables.conditions.rows[KEY][0].message


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        (redirect(), [(6, 53, 5353), (17, 53, 5353)]),
        (redirect(toPorts=ports(53)[::-1]), [(6, 53, 5353), (17, 53, 5353)]),
        (redirect(toPorts=[UDP]), [(17, 53, 5353)]),
        (redirect(targets=[TCP]), [(6, 53, 53)]),
        (redirect(targets=[UDP | {"port": 54}]), [(17, 53, 54)]),
        (redirect(toPorts=ports(54)), []),
    ],
)
def test_local_redirect_policy_redirects_only_matching_service_ports(
    world: World, policy: Manifest, expected: object
) -> None:
    world.apply(service(ports=DNS), policy)
    assert [(each.protocol, each.port, each.target) for each in world.row().redirects[0].ports] == expected
    assert problem(world) == ("" if expected else "no port of Service shop/web matches the port 54/TCP")


def test_local_redirect_policy_takes_effect_once_its_service_exists(world: World) -> None:
    assert world.apply(redirect()).warnings == (f"{KEY}: there is no Service shop/web",)
    assert problem(world) == "there is no Service shop/web"
    world.apply(service(ports=DNS))
    assert (len(world.row().redirects), problem(world)) == (1, "")
    world.apply(redirect(ip="198.51.100.1"))
    assert not world.row().redirects
    assert world.row(ROW).id not in (0, world.row().id)
    world.delete(KEY)
    assert [*world.tables.services] == [*world.cache.catalog.allocations] == ["shop/web"]
    assert not world.cache.tables.conditions.rows


@pytest.mark.parametrize(
    ("policy", "message"),
    [
        (redirect(namespace="kube-system"), "must be the policy's own namespace, shop"),
        (redirect(ip="192.0.2.1"), "belongs to node n1"),
        (redirect(ip="10.244.77.1"), "belongs to pod pool default"),
        (redirect(ip="10.96.3.3"), "belongs to the ClusterIP range"),
        (redirect(ip="203.0.113.5"), "belongs to LoadBalancer pool public"),
        (redirect(ip="203.0.113.200"), "belongs to Service shop/web"),
        (redirect(ip="2001:db8::1"), "outside the networks in the loadbalancer's setting redirect_networks"),
        (redirect(ip="127.0.0.1"), "loopback"),
        (redirect(ip="198.51.100.1"), "already redirected by .*/by-address"),
        (redirect(toPorts=[TCP]), "already redirected by .*/by-service"),
        (redirect(ip="198.51.100.2", toPorts=[]), "needs a port"),
        (redirect(toPorts=[TCP, UDP]), "needs a name"),
        (redirect(toPorts=[TCP], targets=[UDP]), "has no TCP port"),
        (redirect(toPorts=ports(53), targets=[TCP]), "has no TCP port named 'tcp'"),
        (redirect(toPorts=ports(65_536)), r"toPorts\[0\].port"),
    ],
)
def test_invalid_or_out_of_scope_local_redirect_policy_is_rejected(
    world: World, policy: Manifest, message: str
) -> None:
    world.apply(pool(), service(externalIPs=["203.0.113.200"]))
    world.apply(redirect("by-service"), redirect("by-address", ip="198.51.100.1"))
    with pytest.raises((Refused, BadPolicy), match=message):
        world.apply(policy)


def test_local_redirect_by_ip_address_is_rejected_by_default() -> None:
    with pytest.raises(Refused, match="redirect_networks"):
        World().apply(redirect(ip="198.51.100.1"))


def test_local_redirect_is_suspended_while_service_owns_its_address(world: World) -> None:
    world.apply(redirect(ip="192.0.2.3"))
    row = world.row(ROW)
    world.apply(service(externalIPs=["192.0.2.3"]))
    assert problem(world).endswith("belongs to Service shop/web")
    world.delete("web")
    world.node(3)
    assert problem(world).endswith("belongs to node n3")
    world.write({f"{KEYS.nodes}n3": None, KEYS.pool("new"): Pool("192.0.2.0/28", 28)})
    assert problem(world).endswith("belongs to pod pool new")
    assert not world.tables.services
    world.write({KEYS.pool("new"): None})
    assert (world.row(ROW), problem(world)) == (row, "")
