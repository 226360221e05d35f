"""Tests TCP connections first seen without a SYN. The initiator is unknown, so policy must allow
both directions.
"""

import pytest

from cilia.abi.enums import CtState, DropReason
from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import A6, B6, EGRESS, INGRESS, TC_ACT_REDIRECT, TC_ACT_SHOT, A, B, Node, Pod
from tests.bpf.datapath.test_revocation import (
    allow_client,
    allow_server,
    close_ingress,
    passes,
    segments,
)

FAMILIES = [pytest.param((A, B), id="IPv4"), pytest.param((A6, B6), id="IPv6")]


@pytest.mark.parametrize("ends", FAMILIES)
@pytest.mark.parametrize("flags", ["A", "PA", "SA", "FA", "R", "FS", ""])
def test_server_cannot_resume_untracked_connection_of_denied_client(
    here: Node, ends: tuple[Pod, Pod], flags: str
) -> None:
    allow_server(here)
    client, server = ends
    segment = tcp(server, client, 80, 40000, flags=flags or "U")
    assert here.run("from_pod", segment, "lxc2").retval == TC_ACT_SHOT
    assert here.events()[0].reason == DropReason.CT_MIDWAY
    assert not here.flows.items()
    assert not here.flows6.items()
    assert here.run("from_pod", segments(*ends)[0], "lxc1").retval == TC_ACT_SHOT


def test_midstream_connection_is_dropped_if_only_one_direction_is_allowed(here: Node) -> None:
    allow_client(here)
    assert here.run("from_pod", segments(A, B)[0], "lxc1").retval == TC_ACT_SHOT
    assert here.events()[0].reason == DropReason.CT_MIDWAY
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_REDIRECT


@pytest.mark.parametrize("ends", FAMILIES)
@pytest.mark.parametrize("first", [0, 1], ids=["client", "server"])
def test_midstream_connection_passes_if_both_directions_are_allowed(
    here: Node, ends: tuple[Pod, Pod], first: int
) -> None:
    allow_client(here)
    allow_server(here)
    packets = segments(*ends)
    assert here.run("from_pod", packets[first], f"lxc{first + 1}").retval == TC_ACT_REDIRECT
    assert passes(here, packets) == (True, True)
    _, entry = here.flow() if ends == (A, B) else here.flow6()
    assert entry.state & CtState.MIDWAY


@pytest.mark.parametrize("first", [0, 1], ids=["client", "server"])
def test_midstream_connection_stops_when_either_direction_is_denied(here: Node, first: int) -> None:
    allow_client(here)
    allow_server(here)
    packets = segments(A, B)
    here.run("from_pod", packets[first], f"lxc{first + 1}")
    allow_again = close_ingress(here)
    assert passes(here, packets) == (False, False)
    allow_again()
    assert passes(here, packets) == (True, True)


def test_syn_sets_conntrack_direction_of_connection_first_seen_midstream(here: Node) -> None:
    allow_client(here)
    allow_server(here)
    here.run("from_pod", segments(A, B)[1], "lxc2")
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_REDIRECT
    _, entry = here.flow()
    assert (entry.initiator, entry.state & CtState.MIDWAY) == (0, 0)


def test_midstream_connection_must_match_port_rules_in_both_directions(here: Node) -> None:
    here.allow(A, EGRESS, B.identity, 6, 80)
    here.allow(B, INGRESS, A.identity, 6, 80)
    here.allow(B, EGRESS, A.identity, 6, 40000)
    here.allow(A, INGRESS, B.identity, 6, 40000)
    assert here.run("from_pod", tcp(A, B, 40001, flags="A"), "lxc1").retval == TC_ACT_SHOT
    assert here.run("from_pod", tcp(A, B, 40000, flags="A"), "lxc1").retval == TC_ACT_REDIRECT
