"""Tests which paths the connectivity test probes, and the results that each step expects."""

import argparse
import re
from collections import Counter
from dataclasses import replace
from itertools import pairwise

import pytest

from cilia.cli.commands.connectivity import parse_world_address
from cilia.cli.commands.connectivity.paths import Peer, ProbeService, Role, find_paths, find_service_paths
from cilia.cli.commands.connectivity.steps import STEPS
from cilia.contracts.ids import NodeName
from cilia.contracts.probes import ProbeProtocol


def party(role: Role, number: int, *addresses: str) -> Peer:
    node = NodeName(f"node{number}")
    return Peer(role, addresses or (f"10.0.{number}.{len(role)}", f"fd00::{number}:{len(role)}"), node, f"t/{role}")


PARTIES = [party(role, number) for role in (Role.CLIENT, Role.STRANGER, Role.SERVER, Role.NODE) for number in (1, 2)]


def test_connectivity_test_probes_every_node_pair_ip_family_and_protocol() -> None:
    found = Counter(
        (way.source.node, way.destination.node, ":" in way.address, way.protocol, way.port)
        for way in find_paths(PARTIES)
        if (way.source.role, way.destination.role) == (Role.CLIENT, Role.SERVER)
    )
    services = {(ProbeProtocol.TCP, 80), (ProbeProtocol.TCP, 8080), (ProbeProtocol.UDP, 53), (ProbeProtocol.ICMP, 0)}
    nodes = ("node1", "node2")
    assert found == Counter(
        {
            (one, other, family, *service): 1
            for one in nodes
            for other in nodes
            for family in (False, True)
            for service in services
        }
    )


def test_connectivity_test_skips_ip_family_missing_on_either_end() -> None:
    old = party(Role.CLIENT, 1, "10.0.0.1")
    assert {way.address for way in find_paths([old, *PARTIES]) if way.source is old and way.destination.pod} == {
        "10.0.1.6",
        "10.0.2.6",
        "10.0.1.4",
        "10.0.2.4",
    }


def test_connectivity_test_step_denies_only_paths_that_previous_step_allowed() -> None:
    world = Peer(Role.WORLD, ("192.0.2.7",))
    parties = [*(replace(each, tcp_port=4240) for each in PARTIES), world, replace(world, tcp_port=443)]
    ways = [*find_paths(parties), *find_service_paths(parties, [ProbeService(PARTIES[4], ("10.96.0.9",), 30000)])]
    for before, step in pairwise(STEPS):
        denied = [way for way in ways if not step.passes(way)]
        assert denied
        assert all(before.passes(way) for way in denied)


def test_connectivity_test_probes_service_at_cluster_ip_and_every_node_port() -> None:
    ways = find_service_paths(PARTIES, [ProbeService(PARTIES[5], ("10.96.0.9",), 30000)])
    assert [str(way) for way in ways if way.source.node == "node1"] == [
        "client on node1 -> ClusterIP (10.96.0.9 port 80) -> server on node2",
        "client on node1 -> NodePort on node1 (10.0.1.4 port 30000) -> server on node2",
        "client on node1 -> NodePort on node2 (10.0.2.4 port 30000) -> server on node2",
    ]


def test_connectivity_test_tcp_probes_target_only_other_listening_nodes() -> None:
    parties = [*PARTIES[:-1], replace(PARTIES[-1], tcp_port=4240)]
    ways = [way for way in find_paths(parties) if way.destination.role is Role.NODE and way.port]
    assert {(way.source.node, way.destination.node, way.port) for way in ways} == {("node1", "node2", 4240)}


@pytest.mark.parametrize(
    ("text", "address", "port"),
    [
        ("192.0.2.7", "192.0.2.7", 0),
        ("192.0.2.7:443", "192.0.2.7", 443),
        ("2001:DB8::1:80", "2001:db8::1:80", 0),
        ("[2001:db8::1]:80", "2001:db8::1", 80),
    ],
)
def test_connectivity_test_external_server_address_accepts_optional_port(text: str, address: str, port: int) -> None:
    assert parse_world_address(text) == Peer(Role.WORLD, (address,), tcp_port=port)


@pytest.mark.parametrize("text", ["", ":80", "[]:80", "example.org:80", "192.0.2.7:0", "192.0.2.7:65536", "192.0.2.7:"])
def test_connectivity_test_error_quotes_invalid_external_server_address(text: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError, match=re.escape(repr(text))):
        parse_world_address(text)
