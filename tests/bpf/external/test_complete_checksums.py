"""Tests that NAT keeps skb->csum, the sum that a CHECKSUM_COMPLETE device reports, correct."""

import errno

import pytest

from cilia.abi.enums import Way
from cilia.kernel.datapath.errors import KernelError
from cilia.kernel.datapath.programs import skb_context
from laboratory.datapath.edge import ROUTER, Edge, framed, got
from laboratory.datapath.rig import EGRESS, TC_ACT_REDIRECT, WORLD, A
from laboratory.datapath.talk import End, Talk

BPF_F_TEST_SKB_CHECKSUM_COMPLETE = 1 << 2
"""A test run with this flag fails with EBADMSG if the program leaves a wrong sum."""


def check_sums(edge: Edge, *packets: bytes) -> None:
    program, context = edge.here.objects.program("from_uplink"), skb_context(ifindex=edge.here.devices["uplink"])
    for packet in packets:
        try:
            with edge.here.namespace.inside():
                ran = program.test_run(framed(packet), context, flags=BPF_F_TEST_SKB_CHECKSUM_COMPLETE)
        except KernelError as error:
            if error.errno == errno.EINVAL:
                pytest.skip("this kernel's test runs cannot check skb->csum")
            raise
        assert ran.retval == TC_ACT_REDIRECT
        assert ran.packet[14:] != packet


def each_kind(talk: Talk, to: End) -> list[bytes]:
    return [talk.packet(talk.client, to), *talk.fragments(talk.client, to), talk.error(talk.packet(to, talk.client))]


@pytest.mark.parametrize("backend", ["local", "remote"])
def test_dnat_keeps_complete_checksum(native: Edge, talk: Talk, backend: str) -> None:
    native.serve(getattr(talk, backend))
    check_sums(native, *each_kind(talk, talk.frontend))


def test_reverse_masquerading_keeps_complete_checksum(native: Edge, talk: Talk) -> None:
    native.here.allow(A, EGRESS, WORLD)
    assert got(native.from_pod(talk.packet(talk.local, talk.client)), ROUTER)
    check_sums(native, *each_kind(talk, talk.node))


def test_removal_of_load_balancer_option_keeps_complete_checksum(native: Edge, talk: Talk) -> None:
    native.serve(talk.local)
    check_sums(native, talk.noted(talk.packet(talk.peer.at(talk.client.port), talk.local), Way.DSR))
