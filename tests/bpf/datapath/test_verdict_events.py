"""What an event says about the policy of each side, and about the packet's next hop."""

import pytest

from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import EGRESS, INGRESS, POD_PROGRAMS, A, B, R, W, node, populate
from tests.unit.agent.core.flows.test_naming import named

pytestmark = pytest.mark.usefixtures("one_cpu")


def flow_of(here, packet):
    here.run("from_pod", packet, "lxc1")
    (event,) = here.events()
    return named(event)


@pytest.mark.parametrize("deny", [False, True])
@pytest.mark.parametrize(
    ("rule", "match"),
    [
        ({}, "all"),
        ({"protocol": 6}, "protocol-only"),
        ({"protocol": 6, "port": 80}, "l4-only"),
        ({"identity": A.identity}, "l3-only"),
        ({"identity": A.identity, "protocol": 6}, "l3-protocol"),
        ({"identity": A.identity, "protocol": 6, "port": 80}, "l3-l4"),
        ({"identity": A.identity, "protocol": 6, "port": 64, "bits": 10}, "l3-l4"),
    ],
)
def test_verdict_event_has_ingress_and_egress_policy_matches(here, rule, match, deny):
    here.allow(A, EGRESS, B.identity, cookie=1)
    here.allow(B, INGRESS, cookie=2, deny=deny, **rule)
    for port in (40000, 40001):  # a second denial comes from the cache
        flow = flow_of(here, tcp(A, B, port, 80))
        assert (flow.direction, flow.policy, flow.match) == ("ingress", "policy 2", match)
        assert (flow.egress.policy, flow.egress.match) == ("policy 1", "l3-only")


def test_egress_default_deny_event_has_no_matched_rule_or_ingress_verdict(here):
    flow = flow_of(here, tcp(A, B, 40000))
    assert (flow.reason, flow.direction, flow.match, flow.egress) == ("policy-denied", "egress", "none", None)


@pytest.mark.parametrize(("egress", "ingress"), [(True, False), (False, True), (True, True)])
def test_policy_audit_event_says_whether_ingress_or_egress_would_deny(here, egress, ingress):
    here.allow(A, EGRESS, deny=egress, audit=egress)
    here.allow(B, INGRESS, deny=ingress, audit=ingress)
    flow = flow_of(here, tcp(A, B, 40000))
    assert (flow.verdict, flow.egress.is_audited, flow.egress.is_ingress_audited) == ("audit", egress, ingress)


def test_midstream_connection_event_reports_senders_egress_verdict(here):
    here.allow(A, EGRESS, cookie=1)
    here.allow(A, INGRESS, cookie=2)
    flow = flow_of(here, tcp(A, R, 40000, flags="A"))
    assert (flow.direction, flow.policy, flow.egress) == ("egress", "policy 1", None)


@pytest.mark.parametrize(("peer", "next_hop"), [(B, "pod"), (R, "overlay"), (W, "uplink")])
def test_verdict_event_includes_next_hop(here, peer, next_hop):
    here.allow(A, EGRESS)
    here.allow(B, INGRESS)
    assert flow_of(here, tcp(A, peer, 40000)).next_hop == next_hop


def test_only_flows_through_encrypted_tunnel_are_reported_encrypted(here):
    here.allow(A, EGRESS)
    assert not flow_of(here, tcp(A, R, 40000)).encrypted
    with node(variables={"wireguard_port": 51871, "encrypts": True}, programs=POD_PROGRAMS) as sender:
        populate(sender)
        assert not any(flow_of(sender, tcp(A, R, port)).encrypted for port in (40000, 40001)), "denied"
        sender.allow(A, EGRESS)
        sender.allow(B, INGRESS)
        flows = [flow_of(sender, tcp(A, peer, 40002, 81)) for peer in (B, R, W)]
    assert {flow.next_hop: flow.encrypted for flow in flows} == {"pod": False, "overlay": True, "uplink": False}
