"""Tests of a pod's packets that the host's NAT rules send on to another pod."""

import pytest

from cilia.kernel.datapath.programs import skb_context
from laboratory.datapath.packets import udp
from laboratory.datapath.rig import A6, B6, EGRESS, INGRESS, TC_ACT_OK, TC_ACT_REDIRECT, TC_ACT_SHOT, A, B, Node, Pod, R
from services.agent.core.conntrack.gc import is_host_nat_entry

both_families = pytest.mark.parametrize(("client", "server"), [(A, B), (A6, B6)], ids=["IPv4", "IPv6"])


def forward(here: Node, source: Pod, destination: Pod, arrived_on: str) -> int:
    """Run a datagram that the host's stack sends to a local or remote pod."""
    program, device = ("to_pod", destination.device) if destination.device else ("to_overlay", "lo")
    context = skb_context(ifindex=here.devices.get(device, 1), ingress_ifindex=here.devices.get(arrived_on, 0))
    with here.namespace.inside():
        return here.objects.program(program).test_run(udp(source, destination, 4000, 4000), context).retval


def send(here: Node, source: Pod, destination: Pod) -> int:
    return here.run("from_pod", udp(source, destination, 4000, 4000), source.device).retval


@both_families
def test_replies_return_through_the_host_while_ingress_policy_allows_them(here: Node, client: Pod, server: Pod) -> None:
    assert forward(here, client, server, client.device) == TC_ACT_SHOT
    here.allow(server, INGRESS, identity=client.identity)
    assert forward(here, client, server, client.device) == TC_ACT_OK
    assert send(here, server, client) == TC_ACT_OK
    here.realise(server.slot, 2)
    assert send(here, server, client) == TC_ACT_OK
    here.realise(server.slot, 3, entry_set=1)
    assert send(here, server, client) == TC_ACT_SHOT


@both_families
def test_translated_flow_accepts_the_clients_address_only_from_its_device(here: Node, client: Pod, server: Pod) -> None:
    here.allow(server, INGRESS)
    for _ in range(2):  # without and with a conntrack entry
        assert {forward(here, client, server, each) for each in ("", "uplink", server.device)} == {TC_ACT_SHOT}
        assert forward(here, client, server, client.device) == TC_ACT_OK


@both_families
def test_translated_flow_does_not_open_the_direct_path(here: Node, client: Pod, server: Pod) -> None:
    here.allow(server, INGRESS)
    assert forward(here, client, server, client.device) == TC_ACT_OK
    assert forward(here, server, client, server.device) == TC_ACT_SHOT
    assert send(here, client, server) == TC_ACT_SHOT


def test_host_nat_entry_has_no_verdict_for_a_direct_flow_with_the_same_ports(here: Node) -> None:
    assert forward(here, A, R, "uplink") == TC_ACT_SHOT
    assert forward(here, A, R, A.device) == TC_ACT_OK
    assert is_host_nat_entry(here.flow()[1])
    assert send(here, A, R) == TC_ACT_SHOT
    here.allow(A, EGRESS)
    assert send(here, A, R) == TC_ACT_REDIRECT
    assert not is_host_nat_entry(here.flow()[1])
    assert forward(here, A, R, A.device) == TC_ACT_OK
    assert is_host_nat_entry(here.flow()[1])
