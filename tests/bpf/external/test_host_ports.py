"""Tests the identity of a client that reaches a frontend from another node's address."""

import pytest

from cilia.abi.enums import DropReason, IpcacheFlag
from cilia.contracts.services import ServicePort
from laboratory.datapath.edge import POD, Edge, got
from laboratory.datapath.rig import INGRESS, OTHER_NODE, REMOTE_NODE, A, empty
from laboratory.datapath.talk import Talk
from laboratory.service_maps import service_view, set_services

HOST_PORT = 9090


def serve(edge: Edge, talk: Talk, flags: int) -> None:
    edge.here.locate(talk.peer.address, REMOTE_NODE, OTHER_NODE, routed=True, flags=flags)
    ports = (ServicePort("", talk.protocol, 80, talk.local.port, talk.node_port.port, HOST_PORT),)
    set_services(edge.here.objects, service_view([talk.local.address], ports=ports))


@pytest.mark.parametrize("admits_nodes", [False, True])
def test_node_is_a_node_at_a_host_port_and_the_world_at_a_node_port(edge: Edge, talk: Talk, admits_nodes: bool) -> None:
    """Nodes balance their own flows to NodePorts, so such a client has come back from outside."""
    serve(edge, talk, IpcacheFlag.KEEPS_PODS)
    allowed, denied = talk.node_port, talk.node.at(HOST_PORT)
    if admits_nodes:
        empty(edge.here.policy)
        edge.here.allow(A, INGRESS, REMOTE_NODE)
        allowed, denied = denied, allowed
    for port in (40_000, 40_002):  # the second time with a cached denial
        assert edge.from_world(talk.packet(talk.peer.at(port), denied)) is DropReason.POLICY_DENIED
        assert got(edge.from_world(talk.packet(talk.peer.at(port + 1), allowed)), POD)


def test_node_that_masquerades_its_pods_is_the_world_at_a_host_port(edge: Edge, talk: Talk) -> None:
    serve(edge, talk, 0)
    assert got(edge.from_world(talk.packet(talk.peer, talk.node.at(HOST_PORT))), POD)
