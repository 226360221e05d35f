"""Tests that kernel routes are written in batches and recognised by their protocol number, and that
third-party routes stay untouched.
"""

import os
import subprocess
from collections.abc import Iterator
from ipaddress import IPv4Network, ip_network

import pytest

from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace
from cilia.runtime.net.netns import inside
from services.agent.core.routes.desired import NEXT_HOP, Network, Route
from services.agent.core.routes.table import RouteTable, matches_desired

NAMESPACE = f"cilia-routes-{os.getpid()}"


def ip(arguments: str) -> str:
    return subprocess.run(
        ["ip", "-n", NAMESPACE, *arguments.split()], check=True, capture_output=True, text=True
    ).stdout


@pytest.fixture
def table() -> Iterator[RouteTable]:
    """A node with a device 192.0.2.1/24 and 2001:db8::1/64."""
    create_namespace(NAMESPACE)
    try:
        ip("link add one type veth peer name other")
        ip("addr add 192.0.2.1/24 dev one")
        ip("link set other up")
        ip("link set one up")
        ip("addr add 2001:db8::1/64 dev one nodad")
        with inside(f"/run/netns/{NAMESPACE}"):
            table = RouteTable()
        yield table
        table.close()
    finally:
        delete_namespace(NAMESPACE)


def device() -> int:
    return int(ip("-o link show one").split(":")[0])


def test_ipv4_and_ipv6_kernel_routes_read_back_as_written(table: RouteTable) -> None:
    overlay = {ip_network("10.1.0.0/26"): Route(NEXT_HOP[4], device(), "192.0.2.1", onlink=True)}
    native = {
        ip_network("10.2.0.0/26"): Route("192.0.2.9"),
        ip_network("fd00:2::/120"): Route("2001:db8::9"),
    }
    assert table.write(overlay | native).refused == {}
    present = table.read()
    assert present.keys() == overlay.keys() | native.keys()
    assert all(matches_desired(present[network], wanted) for network, wanted in (overlay | native).items())
    assert "proto 193" in ip("-N route show 10.1.0.0/26")


def test_an_overlay_route_of_ipv6_needs_no_address_on_the_device(table: RouteTable) -> None:
    network = ip_network("fd00:1::/120")
    wanted = Route(NEXT_HOP[6], device(), "2001:db8::1", onlink=True)
    assert table.write({network: wanted}).refused == {}
    assert matches_desired(table.read()[network], wanted)


def test_third_party_routes_are_neither_read_nor_removed(table: RouteTable) -> None:
    ip("route add 10.3.0.0/26 via 192.0.2.8")
    assert table.read() == {}
    assert table.write({ip_network("10.3.0.0/26"): None}).refused == {}, "there is none of ours; that is fine"
    assert "192.0.2.8" in ip("route show 10.3.0.0/26")


def test_kernel_route_is_replaced_atomically_and_deleted(table: RouteTable) -> None:
    network = ip_network("10.2.0.0/26")
    table.write({network: Route("192.0.2.9")})
    assert table.write({network: Route("192.0.2.10")}).refused == {}
    assert [route.gateway for route in table.read().values()] == ["192.0.2.10"]
    assert table.write({network: None}).refused == {}
    assert table.read() == {}


def test_route_rejected_by_kernel_is_reported_without_blocking_other_routes(table: RouteTable) -> None:
    good, bad = ip_network("10.2.0.0/26"), ip_network("10.4.0.0/26")
    refused = table.write({bad: Route("203.0.113.1"), good: Route("192.0.2.9")}).refused
    assert refused == {bad: "Network is unreachable"}
    assert table.read().keys() == {good}


def test_thousands_of_kernel_routes_are_written_and_read_back_completely(table: RouteTable) -> None:
    blocks = list(IPv4Network("10.0.0.0/8").subnets(new_prefix=21))[:5000]
    wanted: dict[Network, Route | None] = dict.fromkeys(blocks, Route("192.0.2.9"))
    assert table.write(wanted).refused == {}
    assert table.read().keys() == wanted.keys()
