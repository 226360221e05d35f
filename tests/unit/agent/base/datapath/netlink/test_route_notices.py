"""Tests which changes of a real kernel's routes trigger a repair."""

from ipaddress import ip_network
from socket import if_nametoindex

import pytest

from laboratory.datapath.namespace import Namespace
from services.agent.base.datapath.netlink.notifications import Monitor, Subject
from services.agent.core.endpoint.host_ends import DELETIONS, SUBJECTS, HostEndDrift
from services.agent.core.endpoint.store import Endpoints
from services.agent.core.routes.desired import Route
from services.agent.core.routes.table import ROUTE_REMOVALS, removes_desired
from services.agent.features.bgp.table import Blackhole, parse_notification
from tests.unit.agent.base.datapath.netlink.iproute import ip


@pytest.fixture(autouse=True)
def host():
    with Namespace() as made, made.inside():
        ip("link add lxc0 up type veth peer name far")
        ip("link set far up")
        yield


def assert_reports_only_damage(notices, key, own):
    for command, is_damage in (
        (f"replace {key} {own}", False),
        (f"replace {key} {own}", False),
        (f"replace blackhole {key}", True),
        (f"replace {key} {own}", False),
        (f"add blackhole {key.split()[0]} metric 5000", False),
        (f"del {key} {own}", True),
    ):
        ip(f"route {command}")
        assert notices.drain() is is_damage, command


@pytest.mark.parametrize(("network", "gateway"), [("10.1.0.0/24", "192.0.2.2"), ("fd00:1::/64", "fc00::2")])
def test_replaced_route_to_remote_pods_is_reported(network, gateway):
    ip(f"route add {gateway} dev far")
    desired = {ip_network(network): Route(gateway)}
    with Monitor(Subject.ROUTES, ROUTE_REMOVALS, lambda each: not removes_desired(each, desired)) as notices:
        assert_reports_only_damage(notices, network, f"via {gateway} proto 193")


def test_replaced_bgp_route_is_reported():
    route = Blackhole("203.0.113.1/32", 7)
    with Monitor(Subject.ROUTES, ROUTE_REMOVALS, lambda each: parse_notification(each) != route) as notices:
        assert_reports_only_damage(notices, f"{route.prefix} metric 7 table {route.table}", "dev far proto 203")


@pytest.mark.parametrize("address", ["10.1.0.0", "fd00:1::"])
def test_damage_to_the_link_of_the_health_endpoint_is_reported(address):
    drift, index = HostEndDrift(Endpoints(), None), if_nametoindex("lxc0")
    drift.health_routes = lambda: [(index, address)]
    with Monitor(SUBJECTS, DELETIONS, drift.ignores) as notices:
        assert_reports_only_damage(notices, address, "dev lxc0 proto static")
        for command in ("link set lxc0 down", "link del lxc0"):
            ip(f"neigh replace {address} lladdr 02:00:00:00:00:01 dev lxc0")
            assert not notices.drain()
            ip(command)
            assert notices.drain()
