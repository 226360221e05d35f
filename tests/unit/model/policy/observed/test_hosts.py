"""Tests the generation and evaluation of host policies for the recorded flows of nodes."""

from ipaddress import ip_network
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from cilia.contracts.flows import PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.model.policy.engine.clusters import UNNAMED
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.observed.comparison import compare
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.observed.flows import merge_flows
from cilia.model.policy.observed.host_proposal import NodeFilter, generate_for_nodes
from cilia.model.policy.observed.lookups import DnsRules
from cilia.model.policy.observed.proof import Proposal, generate
from cilia.model.policy.observed.proposal import WorkloadFilter
from cilia.model.policy.observed.record import BadFlows, read_flows
from cilia.model.policy.observed.usage import count_rule_usage
from tests.unit.model.policy.host_rules import host_policy, on_port

N1, N2 = (RecordedPeer(("reserved:host",), node=name) for name in ("n1", "n2"))
POD = RecordedPeer(("k8s:app=web", "k8s:io.kubernetes.pod.namespace=shop"), "shop/web")


def outside(address: str, *names: str) -> RecordedPeer:
    return RecordedPeer(("reserved:world",), address=address, names=names)


def flow(source: RecordedPeer, destination: RecordedPeer, port: int, **fields: Any) -> RecordedFlow:
    return replace(
        RecordedFlow(source, destination, "TCP", port, PolicyVerdict.AUDITED, bool(source.node), "record"), **fields
    )


def propose(*flows: RecordedFlow, **wanted: Any) -> Proposal:
    chosen = NodeFilter(**{"nodes": frozenset({"n1"}), **wanted})
    found = generate_for_nodes(flows, chosen, name="host", max_prefixes=4, home=UNNAMED, dns=DnsRules.RECORDED)
    assert found.proof.is_exact, found.proof
    return found


def ingress_of(proposal: Proposal) -> Any:
    return proposal.policies[0]["spec"]["ingress"]


def test_public_sources_become_rules_only_if_trusted_or_on_a_public_port() -> None:
    flows = [flow(outside(address), N1, port) for address in ("192.0.2.7", "2001:db8::7") for port in (22, 443)]
    plain = propose(*flows)
    assert ingress_of(plain) == [{}]
    assert "  22/TCP from 192.0.2.7, 2001:db8::7" in plain.notes
    chosen = propose(*flows, trusted=(ip_network("192.0.2.0/24"),), public=(Packet(6, 443),))
    assert ingress_of(chosen) == [on_port(22, fromCIDR=["192.0.2.0/24"]), on_port(443, fromEntities=["world"])]
    assert chosen.notes[1:] == ("  22/TCP from 2001:db8::7",)


def test_trusted_client_can_also_be_the_resolver_and_a_named_server() -> None:
    server = outside("192.0.2.7", "deb.example.com")
    flows = (
        flow(replace(server, labels=("reserved:world-ipv4",), names=()), N1, 22),
        flow(N1, server, 53, protocol="UDP"),
        flow(N1, server, 53, protocol="UDP", query="deb.example.com"),
        flow(N1, server, 443),
    )
    (policy,) = propose(*flows, trusted=(ip_network("192.0.2.0/24"),)).policies
    evaluator = FlowEvaluator([each.policy for each in parse_policies(msgspec.json.encode(policy).decode())])
    assert compare(merge_flows(flows), None, evaluator).still_allowed.flows == len(flows)


def test_many_private_clients_do_not_open_a_port_to_the_world() -> None:
    (rule,) = ingress_of(propose(*(flow(outside(f"10.9.{each}.1"), N1, 22) for each in range(9))))
    assert len(rule["fromCIDR"]) == 9


def test_closed_ports_denied_flows_and_other_nodes_give_no_rule() -> None:
    client = outside("10.9.0.1")
    flows = (
        flow(client, N1, 22),
        flow(client, N1, 23),
        flow(client, N1, 24, verdict=PolicyVerdict.DENIED),
        flow(client, N2, 25),
    )
    found = propose(*flows, listening={(6, 22), (6, 24), (6, 25)})
    assert ingress_of(found) == [on_port(22, fromCIDR=["10.9.0.1/32"])]
    assert found.notes == ("LEFT OUT, because no program listens on the port:", "  23/TCP from 10.9.0.1")


def test_one_policy_covers_pods_nodes_and_names_of_all_labelled_nodes() -> None:
    one, two = (replace(each, node_labels=(("role", "edge"),)) for each in (N1, N2))
    flows = (
        flow(POD, one, 9100),
        flow(RecordedPeer(("reserved:remote-node",)), two, 7946),
        flow(RecordedPeer(("node:zone=a", "reserved:remote-node")), two, 7947),
        flow(one, outside("10.9.0.53"), 53, protocol="UDP", query="deb.example.com"),
        flow(one, outside("192.0.2.9", "deb.example.com"), 443),
    )
    (policy,) = propose(*flows, nodes=frozenset(), node_labels=frozenset({("role", "edge")})).policies
    assert policy["spec"]["nodeSelector"] == {"matchLabels": {"role": "edge"}}
    assert on_port(443, toFQDNs=[{"matchName": "deb.example.com"}]) in policy["spec"]["egress"]
    evaluator = FlowEvaluator([each.policy for each in parse_policies(msgspec.json.encode(policy).decode())])
    assert compare(merge_flows(flows), None, evaluator).still_allowed.flows == len(flows)


def test_diff_and_usage_evaluate_each_node_by_its_own_policy() -> None:
    text = host_policy("one", {"kubernetes.io/hostname": "n1"}, ingress=[on_port(22), on_port(23)])
    evaluator = FlowEvaluator([each.policy for each in parse_policies(text)])
    flows = merge_flows([flow(POD, N1, 22), flow(POD, N1, 80), flow(POD, N2, 80)])
    assert [(each.destination, each.port) for each in compare(flows, None, evaluator).newly_denied] == [("n1", 80)]
    assert [each.flows for each in count_rule_usage(evaluator, flows)] == [1, 0]


def test_verdicts_of_host_policy_add_no_rule_to_a_generated_pod_policy() -> None:
    flows = merge_flows([flow(POD, N1, 22, verdict=PolicyVerdict.ALLOWED)])
    assert not generate(flows, WorkloadFilter(), max_prefixes=4).policies


def test_flow_file_with_a_node_on_the_wrong_side_is_rejected() -> None:
    with pytest.raises(BadFlows, match=r"destination\.node: 'n2'"):
        read_flows(msgspec.json.encode([flow(N1, N2, 22)]).decode(), "flows.json")
