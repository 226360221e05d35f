"""Tests ``explain``, ``test`` and ``verdicts`` for the nodes of a described cluster."""

from itertools import product

import pytest

from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector
from cilia.contracts.host_policy import HOST_VERSIONS
from cilia.contracts.ids import Identity
from cilia.policy.engine.events import HostVersionPut
from cilia.policy.engine.verdict import StateLookup
from cilia.policy.explain.hosts import explain_with_hosts
from cilia.policy.simulate.cases import run_cases
from cilia.policy.simulate.cluster import DescribedCluster, build_cluster
from cilia.policy.simulate.description import read_description
from cilia.policy.simulate.verdicts import evaluate_all
from tests.unit.policy.host_rules import host_policy, on_port

CLUSTER = """
nodes: [{name: n1, labels: {role: edge}, addresses: [192.168.0.1]}, {name: n2, addresses: [192.168.0.2]}]
pods:
- {name: near, labels: {app: near}, node: n1}
- {name: far, labels: {app: far}, node: n2}
addresses: [192.0.2.7, 192.0.2.200, 198.51.100.1, "2001:db8::1"]
cases:
- {sources: [192.0.2.7], destinations: [n1], ports: [22/TCP], expect: allowed}
- {sources: [default/near, n2], destinations: [n1], ports: [22/TCP], expect: denied}
"""
EDGE = host_policy(
    "edge",
    {"role": "edge"},
    ingress=[
        on_port(22, fromCIDRSet=[{"cidr": "192.0.2.0/24", "except": ["192.0.2.128/25"]}]),
        on_port(80, fromEntities=["remote-node", "world"]),
        on_port(81, fromEndpoints=[{"matchLabels": {"app": "far"}}]),
    ],
    ingressDeny=[{"fromCIDR": ["198.51.100.0/24"]}],
    egress=[on_port(80, toEntities=["cluster"])],
)


def build(*policies: str, settings: str = "host_firewall: true") -> DescribedCluster:
    return build_cluster(read_description(CLUSTER + settings, "test"), more_policies="\n---\n".join(policies))


def explain(cluster: DescribedCluster, source: str, destination: str, port: object) -> Explained:
    request = ExplainFlow(PeerSelector(source), PeerSelector(destination), f"{port}/TCP")
    return explain_with_hosts(cluster.engine, request, cluster, cluster.firewalls)


@pytest.mark.parametrize("policies", [[EDGE], [host_policy("all", audit=True, ingress=[on_port(81)])]])
def test_host_explanation_agrees_with_the_map_entries_of_the_version(policies: list[str]) -> None:
    cluster, number = build(*policies), Identity(HOST_VERSIONS.start)
    firewall = cluster.firewalls.find("n1")
    assert firewall
    cluster.engine.apply([HostVersionPut(number, firewall.rules.policies, False)])
    entries = StateLookup(cluster.engine.map_state(number))
    for name, port, egress in product(cluster.parties.keys() - {"n1", "default/near"}, (22, 80, 81), (False, True)):
        side = explain(cluster, "n1", name, port).egress if egress else explain(cluster, name, "n1", port).ingress
        verdict = entries.decide(cluster.parties[name].identity, egress=egress, protocol=6, port=port)
        assert (side.node, side.allowed, side.audited) == ("n1", verdict.allowed, verdict.audited), (name, port, egress)


@pytest.mark.parametrize(
    "flow", ["near n1", "near host", "far n1", "n2 n1", "n1 n2", "192.0.2.200 n1", "n1 example.com"]
)
def test_suggested_host_policy_allows_the_denied_flow(flow: str) -> None:
    source, destination = flow.split()
    denied = explain(build(EDGE), source, destination, 22)
    suggestion = denied.egress.suggestion or denied.ingress.suggestion
    assert not denied.allowed
    assert "nodeSelector" in suggestion
    assert explain(build(EDGE, suggestion), source, destination, 22).allowed


def test_node_reaches_itself_and_its_own_pods_despite_default_deny() -> None:
    cluster = build(EDGE)
    assert explain(cluster, "n1", "near", 22).egress.guard
    assert [explain(cluster, "n1", each, 22).allowed for each in ("near", "n1", "far")] == [True, True, False]


def test_enforcement_mode_always_isolates_no_node_and_never_opens_all() -> None:
    assert explain(build(EDGE, settings="host_firewall: true\nmode: always"), "192.0.2.7", "n2", 1).allowed
    assert explain(build(EDGE, settings="host_firewall: true\nmode: never"), "192.0.2.7", "n1", 1).allowed


def test_cases_and_verdicts_apply_host_policy_only_with_the_setting() -> None:
    cluster = build(EDGE)
    on, off = run_cases(cluster), run_cases(build(EDGE, settings=""))
    assert (len(on.broken), len(on.rules), len(on.missed)) == (0, 5, 4)
    assert len(off.broken) == 2
    assert "host_firewall: true" in off.notes[0]
    for row in evaluate_all(cluster, ["22/TCP", "81/TCP"]):
        assert row.allowed == explain(cluster, row.source, row.destination, row.port).allowed, row
