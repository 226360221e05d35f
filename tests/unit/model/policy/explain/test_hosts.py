"""Tests ``explain``, ``test`` and ``verdicts`` for the nodes of a described cluster."""

from dataclasses import replace
from functools import partial
from itertools import product

import pytest

from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector, Side
from cilia.contracts.host_policy import HOST_VERSIONS, Host, HostFirewall, HostReport, HostState
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.labels import parse_labels
from cilia.model.policy.engine.events import HostVersionPut
from cilia.model.policy.engine.selectors import make_peer
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.explain.flow_ends import FlowEnd
from cilia.model.policy.explain.hosts import Firewalls, NodeFirewall, explain_host, explain_with_hosts, live_firewall
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.simulate.cases import run_cases
from cilia.model.policy.simulate.cluster import DescribedCluster, build_cluster
from cilia.model.policy.simulate.description import read_description
from cilia.model.policy.simulate.verdicts import evaluate_all
from services.agent.features.host_firewall.snapshot import take_snapshot
from tests.unit.model.policy.host_rules import host_policy, on_port

VERSION = Identity(HOST_VERSIONS.start)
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


FAR, BAD = ([{"matchLabels": {"app": app}}] for app in ("far", "bad"))
ON_SNAPSHOT = HostReport(NodeName("n1"), HostState.PENDING, VERSION, VERSION, reason="it uses its snapshot")


def live(cluster: DescribedCluster, agent: HostFirewall | None) -> Firewalls:
    """Return the firewalls of a cluster in which n1 has reported that it enforces a snapshot."""
    described = cluster.firewalls.find("n1")
    assert described
    cluster.engine.apply([HostVersionPut(VERSION, described.rules.policies, False)])
    host = Host(ON_SNAPSHOT.node, ON_SNAPSHOT.state, {}, VERSION, VERSION, ON_SNAPSHOT.reason)
    return cluster.firewalls._replace(find={"n1": live_firewall(cluster.engine, host, agent)}.get)


def explain_live(cluster: DescribedCluster, firewalls: Firewalls, source: str, port: int) -> Side:
    request = ExplainFlow(PeerSelector(source), PeerSelector("n1"), f"{port}/TCP")
    return explain_with_hosts(cluster.engine, request, cluster, firewalls).ingress


@pytest.mark.parametrize("audit", [False, True])
@pytest.mark.parametrize("on_22", [{"fromEntities": ["all"]}, {"fromEntities": ["cluster"]}])
def test_explanation_agrees_with_the_snapshot_that_a_node_enforces(on_22: dict[str, list[str]], audit: bool) -> None:
    ingress = [on_port(22, **on_22), on_port(80, fromEndpoints=[{}]), on_port(81, fromEndpoints=FAR)]
    cluster = build(host_policy("a", audit=audit, ingress=ingress, ingressDeny=[on_port(22, fromEndpoints=BAD)]))
    agent = HostFirewall(True, ON_SNAPSHOT, VERSION, is_snapshot=True)
    firewalls = live(cluster, agent)
    entries = StateLookup(dict(take_snapshot(VERSION, cluster.engine.rows(VERSION), {}).entries))
    for port in (22, 80, 81, 82):
        side = explain_live(cluster, firewalls, "far", port)
        verdict = entries.decide(Identity(Reserved.POD), egress=False, protocol=6, port=port)
        assert (side.allowed, side.audited) == (verdict.allowed, verdict.audited), port
        assert any("does not tell pods apart" in each for each in side.notes) == (
            port == 81 or (port == 22 and not audit)
        )
    assert explain_live(cluster, firewalls, "n2", 22).allowed


def test_explanation_gives_the_reason_of_a_pending_node_whose_agent_is_silent() -> None:
    cluster = build(EDGE)
    assert ON_SNAPSHOT.reason in explain_live(cluster, live(cluster, None), "far", 81).notes[0]


def test_snapshot_is_explained_to_give_a_remote_clusters_pod_only_the_rules_for_any_peer() -> None:
    ingress = [on_port(22), on_port(80, fromEntities=["cluster-mesh"]), on_port(81)]
    cluster = build(host_policy("a", ingress=ingress, ingressDeny=[on_port(22, fromEndpoints=BAD)]))
    firewall = cluster.firewalls.find("n1")
    assert firewall
    labels = parse_labels(["k8s:app=far", "k8s:io.cilium.k8s.policy.cluster=east"])
    pod = FlowEnd("east/far", make_peer(Identity(70_000), labels), is_subject=False)

    def open_ports(firewall: NodeFirewall) -> list[int]:
        side = partial(explain_host, cluster.engine, firewall, pod, addresses=[], egress=False)
        return [port for port in (22, 80, 81) if side(Packet(6, port)).allowed]

    assert (open_ports(firewall), open_ports(replace(firewall, is_snapshot=True))) == ([22, 80, 81], [81])
