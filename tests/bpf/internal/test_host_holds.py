"""Tests that a hold keeps a pod apart from another node's own addresses."""

from contextlib import closing

import pytest

from cilia.abi.enums import DropReason
from cilia.contracts.identities import Reserved
from laboratory.datapath.rig import POD_PROGRAMS, node
from services.agent.core.endpoint.hold_map import HoldMap
from services.agent.features.host_firewall.guards import API_SERVER, Server
from services.agent.features.host_firewall.maps import FirewallMaps
from tests.bpf.internal.scene import BACK_PORT, Scene


@pytest.fixture(scope="module")
def loaded():
    with node(variables={"has_host_firewall": 1}, programs=POD_PROGRAMS) as made:
        yield made


def test_held_pod_reaches_only_the_api_server_of_another_node(tcp: Scene) -> None:
    other = tcp.world._replace(identity=Reserved.REMOTE_NODE)
    tcp.node.locate(other.address, other.identity)
    servers = [Server(API_SERVER, other.address, BACK_PORT + 1)]
    with closing(HoldMap(tcp.node.objects)) as holds, closing(FirewallMaps(tcp.node.objects, servers.copy)) as maps:
        holds.hold_node(is_held=True)
        maps.write_guards(())
        assert not tcp.send(tcp.forth(other, "S"))
        assert [each.reason for each in tcp.node.events()] == [DropReason.PEER_NOT_READY]
        servers.append(Server(API_SERVER, other.address, BACK_PORT))
        maps.write_guards(())
        assert tcp.send(tcp.forth(other, "S"))
