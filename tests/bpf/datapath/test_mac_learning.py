"""A pod's new MAC address is learnt from its ARP and neighbour discovery messages."""

import pytest

from cilia.abi.enums import DropReason, PolicyDirection
from cilia.abi.structs import EndpointKey
from laboratory.datapath.packets import advertisement, arp, solicitation, udp
from laboratory.datapath.rig import A6, B6, TC_ACT_REDIRECT, TC_ACT_SHOT, A, B, mapped
from laboratory.wait import block_until

NEW, NEWER = bytes.fromhex("02cc00000001"), bytes.fromhex("02cc00000002")
MESSAGES = {
    "ARP request": (A, B, lambda pod: arp(sender=pod)),
    "ARP reply": (A, B, lambda pod: arp(operation=2, sender=pod)),
    "gratuitous ARP": (A, B, lambda pod: arp(pod.address, sender=pod)),
    "solicitation": (A6, B6, lambda pod: solicitation(sender=pod)),
    "advertisement": (A6, B6, advertisement),
}
each_message = pytest.mark.parametrize(("pod", "peer", "message"), MESSAGES.values(), ids=MESSAGES)


def delivered_to(node, pod, peer):
    """Return the destination MAC address of the peer's packet to the pod."""
    ran = node.run("from_pod", udp(peer, pod, 53, 40000), "lxc2")
    assert ran.retval == TC_ACT_REDIRECT
    return ran.packet[:6]


@pytest.fixture
def talking(here, pod, peer):
    here.allow(pod, PolicyDirection.EGRESS)
    here.allow(peer, PolicyDirection.INGRESS)
    assert here.run("from_pod", udp(pod, peer, 40000, 53), "lxc1").retval == TC_ACT_REDIRECT
    assert delivered_to(here, pod, peer) == pod.mac
    here.events()
    return here


@each_message
def test_established_and_new_flows_use_learned_pod_mac(talking, pod, peer, message):
    changed = pod._replace(mac=NEW)
    assert talking.run("from_pod", udp(changed, peer, 40001, 53), "lxc1").retval == TC_ACT_SHOT
    assert talking.run("from_pod", message(changed), "lxc1").retval != TC_ACT_SHOT
    assert delivered_to(talking, pod, peer) == NEW
    assert talking.run("from_pod", udp(changed, peer, 40001, 53), "lxc1").retval == TC_ACT_REDIRECT


@each_message
def test_pod_cannot_change_mac_of_another_pod(talking, pod, peer, message):
    talking.run("from_pod", message(pod._replace(mac=NEW)), "lxc2")
    assert delivered_to(talking, pod, peer) == pod.mac


@each_message
def test_multicast_mac_is_not_learned(talking, pod, peer, message):
    assert talking.run("from_pod", message(pod._replace(mac=b"\xff" * 6)), "lxc1").retval == TC_ACT_SHOT
    assert [event.reason for event in talking.events()] == [DropReason.INVALID_MAC]
    assert delivered_to(talking, pod, peer) == pod.mac


def test_pod_mac_changes_are_rate_limited_per_second(here):
    frames = [arp(sender=A._replace(mac=NEW[:5] + bytes([number]))) for number in range(10, 110)]
    accepted = sum(here.run("from_pod", frame, "lxc1").retval != TC_ACT_SHOT for frame in frames)
    assert 1 <= accepted < len(frames) / 2
    block_until(lambda: here.run("from_pod", arp(sender=A._replace(mac=NEWER)), "lxc1").retval != TC_ACT_SHOT)
    assert here.endpoints.lookup(EndpointKey(mapped(A.address))).mac == NEWER
