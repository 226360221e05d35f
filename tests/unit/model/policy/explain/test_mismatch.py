"""Tests how explanations describe the difference between a flow and a rule that does not
match it.
"""

from ipaddress import ip_network

import pytest

from cilia.contracts.explanations import Criterion, MismatchKind
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import node, parse_labels, workload
from cilia.model.policy.engine.mapstate import NameLookup
from cilia.model.policy.engine.pod_addresses import PodAddresses
from cilia.model.policy.engine.rules import (
    CIDR,
    RESERVED,
    Block,
    NamedPort,
    Operator,
    PortRange,
    Requirement,
    Rule,
    Selector,
    parse_prefix,
)
from cilia.model.policy.engine.selectors import make_peer, selects
from cilia.model.policy.explain.flow_ends import FlowEnd
from cilia.model.policy.explain.mismatch import peer_mismatches, port_mismatches, selector_mismatches
from cilia.model.policy.explain.packet import Packet

TCP, UDP, ICMP = 6, 17, 1
WEB = FlowEnd(
    "shop/web",
    make_peer(
        Identity(300),
        workload("shop", {"app": "web"}, {"team": "a"}),
        addresses=PodAddresses(("10.0.0.7", "fd00::7")),
    ),
    True,
)
WORLD = FlowEnd(
    "192.0.2.7",
    make_peer(Identity(Reserved.WORLD_IPV4), parse_labels(["reserved:world-ipv4"])),
    False,
    ip_network("192.0.2.7"),
)
NODE = FlowEnd("n1", make_peer(Identity(6), node(["zone=a"])), False)


def wants(key: str, operator: Operator, *values: str, source: str = "k8s") -> Selector:
    return Selector((Requirement(source, key, operator, values),))


@pytest.mark.parametrize(
    ("selector", "party", "kind", "wanted", "found"),
    [
        (wants("app", Operator.IN, "db"), WEB, MismatchKind.LABEL, "app=db", "app=web"),
        (wants("app", Operator.IN, "a", "b"), WEB, MismatchKind.LABEL, "app in (a, b)", "app=web"),
        (wants("app", Operator.NOT_IN, "web"), WEB, MismatchKind.LABEL, "app not in (web)", "app=web"),
        (wants("tier", Operator.EXISTS), WEB, MismatchKind.LABEL, "any tier", "no tier"),
        (wants("app", Operator.ABSENT), WEB, MismatchKind.LABEL, "no app", "app=web"),
        (wants("zone", Operator.EXISTS, source="node"), WEB, MismatchKind.LABEL, "any node:zone", "no node:zone"),
        (
            wants("io.kubernetes.pod.namespace", Operator.IN, "lab"),
            WEB,
            MismatchKind.NAMESPACE,
            "namespace=lab",
            "namespace=shop",
        ),
        (
            wants("io.cilium.k8s.namespace.labels.team", Operator.IN, "b"),
            WEB,
            MismatchKind.NAMESPACE,
            "namespace's label team=b",
            "namespace's label team=a",
        ),
        (wants("host", Operator.EXISTS, source=RESERVED), WORLD, MismatchKind.ENTITY, "host", "world-ipv4"),
        (
            wants("host", Operator.EXISTS, source=RESERVED),
            WEB,
            MismatchKind.ENTITY,
            "host",
            "a workload of namespace shop",
        ),
        (
            wants("world-ipv4", Operator.ABSENT, source=RESERVED),
            WORLD,
            MismatchKind.ENTITY,
            "not world-ipv4",
            "world-ipv4",
        ),
        (wants("10.0.0.0/8", Operator.EXISTS, source=CIDR), WORLD, MismatchKind.CIDR, "10.0.0.0/8", "192.0.2.7"),
        (
            Selector(block=Block(parse_prefix("10.9.0.0/16"))),
            WEB,
            MismatchKind.CIDR,
            "10.9.0.0/16",
            "10.0.0.7, fd00::7",
        ),
        (
            wants("io.kubernetes.pod.namespace", Operator.EXISTS),
            NODE,
            MismatchKind.NAMESPACE,
            "any namespace",
            "remote-node",
        ),
    ],
)
def test_policy_explain_shows_expected_and_actual_values_for_selector_mismatch(
    selector: Selector, party: FlowEnd, kind: MismatchKind, wanted: str, found: str
) -> None:
    assert not selects(selector, party.peer)
    (each,) = selector_mismatches(selector, party, Criterion.PEER)
    assert (each.kind, each.wanted) == (kind, wanted)
    assert each.found.replace("/32", "").replace("/128", "") == found


def test_policy_explain_reports_no_mismatch_for_selected_dual_stack_pod() -> None:
    for selector in (wants("app", Operator.IN, "web"), Selector(block=Block(parse_prefix("10.0.0.0/8")))):
        assert selects(selector, WEB.peer)
        assert selector_mismatches(selector, WEB, Criterion.PEER) == ()


def test_policy_explain_reports_ip_in_cidr_except_range_as_distinct_mismatch() -> None:
    block = Block(parse_prefix("10.0.0.0/8"), (parse_prefix("10.0.0.0/24"),))
    (found,) = selector_mismatches(Selector(block=block), WEB, Criterion.PEER)
    assert (found.kind, found.wanted) == (MismatchKind.EXCEPT, "an address outside of 10.0.0.0/24")


def rule(*ports: PortRange | NamedPort, peers: tuple[Selector, ...] | None = None, deny: bool = False) -> Rule:
    return Rule(False, deny, peers, ports or None)


def test_policy_explain_reports_closest_peer_or_empty_peer_list_of_unmatched_rule() -> None:
    both = Selector((*wants("app", Operator.IN, "db").requirements, *wants("tier", Operator.EXISTS).requirements))
    near = wants("app", Operator.IN, "db")
    assert [each.wanted for each in peer_mismatches(rule(peers=(both, near)), WEB)] == ["app=db"]
    assert peer_mismatches(rule(peers=None), WEB) == ()
    (nobody,) = peer_mismatches(rule(peers=()), WEB)
    assert (nobody.kind, nobody.found) == (MismatchKind.NOBODY, "shop/web")


def names(*numbers: int) -> NameLookup:
    return lambda port: numbers


@pytest.mark.parametrize(
    ("ports", "packet", "wanted"),
    [
        ((PortRange(TCP, 80, 80), PortRange(TCP, 443, 443)), Packet(TCP, 81), "80/TCP"),
        ((PortRange(TCP, 80, 80), PortRange(TCP, 443, 443)), Packet(TCP, 440), "443/TCP"),
        ((PortRange(TCP, 8000, 8999),), Packet(TCP, 80), "8000-8999/TCP"),
        ((PortRange(UDP, 53, 53), PortRange(TCP, 9, 9)), Packet(TCP, 53), "9/TCP"),
        ((PortRange(UDP),), Packet(TCP, 53), "any/UDP"),
        ((NamedPort(TCP, "http"),), Packet(TCP, 80), "http/TCP (8080)"),
    ],
)
def test_policy_explain_reports_closest_port_of_unmatched_rule(
    ports: tuple[PortRange | NamedPort, ...], packet: Packet, wanted: str
) -> None:
    (found,) = port_mismatches(rule(*ports), packet, names(8080))
    assert (found.wanted, found.criterion) == (wanted, Criterion.PORT)


@pytest.mark.parametrize(("numbers", "found"), [((), "no pod defines it"), ((80, 81), "it maps to 80, 81")])
def test_policy_explain_reports_undefined_or_ambiguous_named_port_as_mismatch(
    numbers: tuple[int, ...], found: str
) -> None:
    (mismatch,) = port_mismatches(rule(NamedPort(TCP, "http")), Packet(TCP, 80), names(*numbers))
    assert (mismatch.kind, mismatch.wanted, mismatch.found) == (MismatchKind.PORT_NAME, "http/TCP", found)


def test_policy_explain_reports_no_port_mismatch_for_matching_or_portless_rule() -> None:
    assert port_mismatches(rule(), Packet(TCP, 1), names()) == ()
    assert port_mismatches(rule(PortRange(TCP, 80, 90)), Packet(TCP, 85), names()) == ()
    assert port_mismatches(rule(NamedPort(TCP, "http")), Packet(TCP, 80), names(80)) == ()
