"""Routes to other nodes' pods follow from the table of nodes, change by change."""

from ipaddress import ip_network

import pytest
from msgspec.structs import replace

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from services.agent.core.routes.desired import NativeMode, Route, Routes, VxlanMode

ME, A, B = NodeName("me"), NodeName("a"), NodeName("b")
TUNNEL = Route("169.254.1.1", 7, "10.1.0.1", onlink=True)


def row(name: NodeName, ipv4: str, *blocks: str, ipv6: str = "") -> Node:
    return Node(name, ipv4, ipv6, pod_cidrs=blocks)


def feed(routes: Routes, *rows: Node, removes: tuple[NodeName, ...] = ()) -> dict[str, Route | None]:
    routes.feed({row.name: row for row in rows}, removes)
    return {str(block): route for block, route in routes.take_changes().items()}


def test_native_routes_use_node_address_as_source() -> None:
    routes = Routes(ME, NativeMode({4: "192.0.2.1", 6: ""}))
    feed(routes, row(A, "192.0.2.2", "10.2.0.0/26", "fd00:2::/64", ipv6="2001:db8::2"))
    assert {route.source for route in routes.desired.values()} == {"192.0.2.1", ""}


@pytest.fixture
def native() -> Routes:
    return Routes(ME, NativeMode())


def test_pod_cidr_is_routed_via_node_address_of_same_family(native: Routes) -> None:
    changes = feed(native, row(A, "192.0.2.2", "10.1.1.0/26", "fd00:1::/120", ipv6="2001:db8::2"))
    assert changes == {"10.1.1.0/26": Route("192.0.2.2"), "fd00:1::/120": Route("2001:db8::2")}


def test_no_route_is_added_for_family_without_node_address(native: Routes) -> None:
    assert feed(native, row(A, "192.0.2.2", "fd00:1::/120")) == {}


def test_local_pod_cidrs_get_no_route(native: Routes) -> None:
    assert feed(native, row(ME, "192.0.2.1", "10.1.0.0/26")) == {}
    assert native.desired == {}


def test_routes_track_node_address_change_and_removal(native: Routes) -> None:
    feed(native, row(A, "192.0.2.2", "10.1.1.0/26"), row(B, "192.0.2.3", "10.1.2.0/26"))
    assert feed(native, row(A, "192.0.2.9", "10.1.1.0/26")) == {"10.1.1.0/26": Route("192.0.2.9")}
    assert feed(native, removes=(A,)) == {"10.1.1.0/26": None}
    assert native.desired == {ip_network("10.1.2.0/26"): Route("192.0.2.3")}


def test_adding_or_removing_pod_cidr_changes_only_its_route(native: Routes) -> None:
    feed(native, row(A, "192.0.2.2", "10.1.1.0/26"))
    grown = row(A, "192.0.2.2", "10.1.1.0/26", "10.1.3.0/26")
    assert feed(native, grown) == {"10.1.3.0/26": Route("192.0.2.2")}
    assert feed(native, row(A, "192.0.2.2", "10.1.3.0/26")) == {"10.1.1.0/26": None}


def test_node_label_change_does_not_change_routes(native: Routes) -> None:
    feed(native, row(A, "192.0.2.2", "10.1.1.0/26"))
    assert feed(native, Node(A, "192.0.2.2", labels=("zone=b",), pod_cidrs=("10.1.1.0/26",))) == {}


def test_pod_cidr_claimed_by_two_nodes_is_routed_to_newer_node(native: Routes) -> None:
    feed(native, row(A, "192.0.2.2", "10.1.1.0/26"))
    assert feed(native, row(B, "192.0.2.3", "10.1.1.0/26")) == {"10.1.1.0/26": Route("192.0.2.3")}
    assert feed(native, removes=(A,)) == {}
    assert feed(native, removes=(B,)) == {"10.1.1.0/26": None}


def test_pod_cidr_granted_locally_loses_its_remote_route(native: Routes) -> None:
    feed(native, row(A, "192.0.2.2", "10.1.1.0/26"))
    assert feed(native, row(ME, "192.0.2.1", "10.1.1.0/26")) == {"10.1.1.0/26": None}


def test_overlay_routes_wait_for_source_address() -> None:
    way = VxlanMode(7)
    routes = Routes(ME, way)
    assert feed(routes, row(A, "192.0.2.2", "10.1.1.0/26", "fd00:1::/120")) == {}
    way.sources[4] = "10.1.0.1"
    routes.renew()
    assert routes.take_changes() == {ip_network("10.1.1.0/26"): TUNNEL}
    way.sources[4] = "10.9.0.1"
    routes.renew()
    assert routes.take_changes() == {ip_network("10.1.1.0/26"): TUNNEL._replace(source="10.9.0.1")}


def test_overlay_route_has_the_nodes_own_address_as_source_only_if_the_peer_keeps_pod_addresses() -> None:
    routes, peer = Routes(ME, VxlanMode(7, {4: "10.1.0.1"}, {4: "192.0.2.1"})), row(A, "192.0.2.2", "10.1.1.0/26")
    assert feed(routes, replace(peer, keeps_pod_addresses=True)) == {"10.1.1.0/26": TUNNEL._replace(source="192.0.2.1")}
    assert feed(routes, peer) == {"10.1.1.0/26": TUNNEL}


def test_overlay_routes_ignore_node_address_change() -> None:
    routes = Routes(ME, VxlanMode(7, {4: "10.1.0.1"}))
    assert feed(routes, row(A, "192.0.2.2", "10.1.1.0/26")) == {"10.1.1.0/26": TUNNEL}
    assert feed(routes, row(A, "192.0.2.9", "10.1.1.0/26")) == {}
