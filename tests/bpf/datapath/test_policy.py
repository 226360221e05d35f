"""Tests policy lookup in BPF: precedence, re-evaluation of established flows, and denial until a
pod's policy is programmed.
"""

from typing import NamedTuple

import pytest

from cilia.abi.enums import DropReason, EventKind, PeerSet
from cilia.contracts.shared_sets import SHARED_SET, WORD_BITS, word_entry, word_key
from laboratory.datapath.packets import echo, tcp, udp
from laboratory.datapath.rig import EGRESS, INGRESS, TC_ACT_REDIRECT, TC_ACT_SHOT, A, B, Node, W

ALLOWED, DENIED, NONE = 0, DropReason.DENIED_BY_RULE, DropReason.POLICY_DENIED
FINAL = 0xFFFF_FFFF


class Rule(NamedTuple):
    """An entry of A's egress policy."""

    identity: int = 0
    protocol: int = 0
    port: int = 0
    bits: int | None = None
    precedence: int = 1
    deny: bool = False


def write(here: Node, *rules: Rule) -> None:
    here.allow(B, INGRESS, cookie=1)
    for number, rule in enumerate(rules):
        one = rule._asdict()
        here.allow(A, EGRESS, cookie=100 + number, **one)


@pytest.mark.parametrize(
    ("rules", "verdict"),
    [
        ([], NONE),
        ([Rule()], ALLOWED),
        ([Rule(B.identity)], ALLOWED),
        ([Rule(999)], NONE),
        ([Rule(0, 6)], ALLOWED),
        ([Rule(0, 17)], NONE),
        ([Rule(0, 6, 80)], ALLOWED),
        ([Rule(0, 6, 81)], NONE),
        ([Rule(0, 17, 80)], NONE),
        ([Rule(B.identity, 6, 64, 10)], ALLOWED),
        ([Rule(B.identity, 6, 128, 10)], NONE),
        ([Rule(0, 6, 80, 15), Rule(0, 6, 80, 16, deny=True)], DENIED),
        ([Rule(0, 6, 80, 15, deny=True), Rule(0, 6, 80, 16)], ALLOWED),
        ([Rule(B.identity), Rule(0, 6, 80, deny=True)], DENIED),
        ([Rule(B.identity, deny=True), Rule(0, 6, 80)], ALLOWED),
        ([Rule(B.identity, precedence=2), Rule(0, 6, 80, deny=True)], ALLOWED),
        ([Rule(B.identity, 6, 80), Rule(0, precedence=2, deny=True)], DENIED),
        ([Rule(B.identity, 6, 80), Rule(0, 6, 80, deny=True)], ALLOWED),
        ([Rule(B.identity, 6, 80, deny=True), Rule(0, 6, 80)], DENIED),
        ([Rule(B.identity, precedence=FINAL, deny=True), Rule(0, 6, 80, precedence=FINAL)], DENIED),
    ],
)
def test_policy_map_lookup_ranks_by_precedence_then_prefix_length_then_exact_peer(
    here: Node, rules: list[Rule], verdict: int
) -> None:
    write(here, *rules)
    ran = here.run("from_pod", tcp(A, B), "lxc1")
    (event,) = here.events()
    assert event.reason == verdict
    assert ran.retval == (TC_ACT_SHOT if verdict else TC_ACT_REDIRECT)


def test_drop_event_identifies_deciding_policy(here: Node) -> None:
    write(here, Rule(0), Rule(B.identity, 6, 80, deny=True))
    here.run("from_pod", tcp(A, B), "lxc1")
    assert here.events()[0].cookie == 101


def test_policy_matches_ping_by_icmp_type(here: Node) -> None:
    write(here, Rule(0, 1, 8))
    assert here.run("from_pod", echo(A, B), "lxc1").retval == TC_ACT_REDIRECT
    assert here.run("from_pod", udp(A, B, dport=8), "lxc1").retval == TC_ACT_SHOT


@pytest.mark.parametrize("by_entry", [True, False])
def test_policy_audit_mode_forwards_and_reports_denied_packet(here: Node, by_entry: bool) -> None:
    here.allow(B, INGRESS)
    if by_entry:
        here.allow(A, EGRESS, deny=True, audit=True)
    else:
        here.realise(A.slot, audit=True)
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_REDIRECT
    (event,) = here.events()
    assert (event.kind, event.audited) == (EventKind.VERDICT, 1)


@pytest.mark.parametrize("slot", [A.slot, B.slot])
def test_pod_traffic_is_dropped_until_policy_is_ready(here: Node, slot: int) -> None:
    write(here, Rule())
    here.realise(slot, 0)
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_SHOT
    assert here.events()[0].reason == DropReason.POLICY_NOT_READY


def test_pod_cannot_send_before_its_policy_is_assigned(here: Node) -> None:
    write(here, Rule())
    here.add_pod(A, slot=0)
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_SHOT
    assert here.events()[0].reason == DropReason.POLICY_NOT_READY


def established(here: Node) -> None:
    write(here, Rule(B.identity, 6, 80))
    here.run("from_pod", tcp(A, B, flags="S"), "lxc1")
    here.run("from_pod", tcp(B, A, 80, 40000), "lxc2")
    here.events()


def forget(here: Node, *, direction: int = EGRESS) -> None:
    """Remove every rule of one side, without a word to the flows."""
    here.policy.delete_many([key for key, _ in here.policy.items() if key.direction == direction])


def test_established_flow_skips_policy_lookup_until_policy_revision_changes(here: Node) -> None:
    established(here)
    forget(here)
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_REDIRECT
    here.realise(A.slot, 2)
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_SHOT


@pytest.mark.parametrize("pod", [A, B])
def test_flow_policy_is_reevaluated_after_ip_is_reassigned(here: Node, pod: object) -> None:
    established(here)
    forget(here)
    here.renew((A if pod is A else B).address)
    assert here.run("from_pod", tcp(B, A, 80, 40000), "lxc2").retval == TC_ACT_SHOT


def test_reply_packet_rechecks_changed_policy_in_flows_original_direction(here: Node) -> None:
    established(here)
    here.realise(B.slot, 2)
    assert here.run("from_pod", tcp(B, A, 80, 40000), "lxc2").retval == TC_ACT_REDIRECT
    _, entry = here.flow()
    assert entry.initiator == 0
    assert [side.packets for side in entry.side] == [1, 2]
    assert here.events()[0].kind == EventKind.VERDICT
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_REDIRECT
    assert here.events() == []


def test_reply_of_newly_denied_flow_is_dropped(here: Node) -> None:
    established(here)
    forget(here, direction=INGRESS)
    here.realise(B.slot, 2)
    assert here.run("from_pod", tcp(B, A, 80, 40000), "lxc2").retval == TC_ACT_SHOT
    assert here.events()[0].direction == INGRESS


def test_flow_stops_when_either_endpoints_policy_is_withdrawn(here: Node) -> None:
    established(here)
    here.realise(B.slot, 0)
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_SHOT
    assert here.events()[0].reason == DropReason.POLICY_NOT_READY


def test_verdict_uses_only_active_version_of_policy_map_entries(here: Node) -> None:
    write(here, Rule())
    here.realise(A.slot, 2, entry_set=1)
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_SHOT
    here.allow(A, EGRESS, entry_set=1)
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_REDIRECT


def test_single_bpf_map_write_activates_all_staged_policies(here: Node) -> None:
    established(here)
    for pod in (A, B):
        here.prepare(pod.slot, 5, epoch=3, entry_set=1)
    here.switch(2)
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_REDIRECT
    here.switch(3)
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_SHOT
    here.allow(A, EGRESS, entry_set=1)
    here.allow(B, INGRESS, entry_set=1)
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_REDIRECT


def test_finalizing_already_active_policy_version_does_not_affect_flows(here: Node) -> None:
    established(here)
    here.allow(A, EGRESS, entry_set=1)
    here.prepare(A.slot, 5, epoch=3, entry_set=1)
    here.switch(3)
    here.run("from_pod", tcp(A, B), "lxc1")
    here.events()
    here.realise(A.slot, 5, entry_set=1)
    here.slots.store_u32(A.slot, 0, 16)
    assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_REDIRECT
    assert here.events() == []


SET, OTHER_SET = 1 << 31 | 1, 1 << 31 | 2


@pytest.mark.parametrize(
    ("rules", "verdict"),
    [
        ([], NONE),
        ([Rule(SET, 6, 80)], ALLOWED),
        ([Rule(SET, 6, 81)], NONE),
        ([Rule(SET)], ALLOWED),
        ([Rule(OTHER_SET, 6, 80)], NONE),
        ([Rule(B.identity, 6, 80)], NONE),
        ([Rule(SET, 6, 80), Rule(0, 6, 80, precedence=2, deny=True)], DENIED),
        ([Rule(SET, 6, 80, precedence=2, deny=True), Rule(0, 6, 80)], DENIED),
        ([Rule(0, 6, 80)], ALLOWED),
    ],
)
def test_identity_in_peer_group_matches_only_that_groups_policy_map_entries(
    here: Node, rules: list[Rule], verdict: int
) -> None:
    write(here, *rules)
    here.allow(A, EGRESS, B.identity, cookie=SET, is_member=True)
    ran = here.run("from_pod", tcp(A, B), "lxc1")
    (event,) = here.events()
    assert event.reason == verdict
    assert ran.retval == (TC_ACT_SHOT if verdict else TC_ACT_REDIRECT)


@pytest.mark.parametrize(
    ("rules", "verdict"),
    [
        ([Rule(PeerSet.EVERY_POD, 6, 80)], ALLOWED),
        ([Rule(PeerSet.EVERY_POD, 6, 81)], NONE),
        ([Rule(PeerSet.EVERY_POD, 6, 80), Rule(B.identity, 6, 81)], ALLOWED),
        ([Rule(PeerSet.EVERY_POD, 6, 80), Rule(B.identity, 0, precedence=FINAL, deny=True)], DENIED),
        ([Rule(PeerSet.EVERY_POD, 6, 80), Rule(0, 6, 80, precedence=2, deny=True)], DENIED),
        ([Rule(B.identity, 6, 80)], NONE),
    ],
)
def test_policy_lookup_falls_back_to_any_pod_rules_if_peer_has_no_wildcard_entry(
    here: Node, rules: list[Rule], verdict: int
) -> None:
    write(here, *rules)
    here.realise(A.slot, 2, every_pod=1 << EGRESS)
    here.run("from_pod", tcp(A, B), "lxc1")
    (event,) = here.events()
    assert event.reason == verdict


@pytest.mark.parametrize(
    ("place", "member", "verdict"),
    [
        (B.slot << 1 | 1, B.identity, ALLOWED),
        *((B.slot << 1 | 1, B.identity ^ bit, NONE) for bit in (1, 32, 64)),
        (B.slot << 1, B.identity, NONE),
        (0, 0, ALLOWED),  # as an earlier release writes it
    ],
)
def test_policy_rule_for_any_pod_can_be_restricted_to_group_of_identities(
    here: Node, place: int, member: int, verdict: int
) -> None:
    write(here, Rule(PeerSet.EVERY_POD, 6, 80), Rule(SHARED_SET, precedence=place))
    key, word = word_key(member // WORD_BITS), word_entry(1 << member % WORD_BITS)
    here.allow(B, INGRESS, key.identity, precedence=word.precedence, cookie=word.cookie, entry_set=1)
    here.realise(A.slot, 2, every_pod=1 << EGRESS)
    here.run("from_pod", tcp(A, B), "lxc1")
    assert [event.reason for event in here.events()] == [verdict]


def test_policy_rule_for_any_pod_matches_neither_world_nor_opposite_direction(here: Node) -> None:
    write(here, Rule(PeerSet.EVERY_POD))
    here.realise(A.slot, 2, every_pod=0b11)
    here.run("from_pod", tcp(A, W), "lxc1")
    here.realise(A.slot, 3, every_pod=1 << INGRESS)
    here.run("from_pod", tcp(A, B), "lxc1")
    assert [event.reason for event in here.events()] == [NONE, NONE]
