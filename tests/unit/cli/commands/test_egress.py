"""Egress gateways in ``cilia egress list``, ``policy explain``, ``policy diff`` and a sysdump."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from cilia.cli.commands.grammar import reorder_arguments
from cilia.cli.commands.sysdump.collection import Collection
from cilia.cli.commands.sysdump.sources import collect_node
from cilia.client.data import as_data
from cilia.contracts.agent import LocalEndpoints
from cilia.contracts.direction import Direction
from cilia.contracts.egress import EgressNode, EgressStatus, PortExhaustion, ServedGroup, UsedGroup
from cilia.contracts.explanations import Explained, Side, VerdictReason
from cilia.contracts.flows import FlowPage, PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.ids import NodeName
from cilia.contracts.reports import Report
from cilia.contracts.settings import Setting, Settings
from cilia.contracts.tables import Node
from cilia.model.balancing.parse import parse_objects
from cilia.model.egress.gateways import resolve_policy
from cilia.model.egress.matching import rank_groups
from tests.unit.cli.commands.fake_cluster import UNAVAILABLE, FakeBus, FakeCluster, FakeSession
from tests.unit.cli.commands.samples import ENDPOINTS, IDENTITIES, LOCAL, NODE1, NODES, status

ADDRESS, PARTNER = "192.0.2.10", "198.51.100.7"
POD = replace(LOCAL, labels=IDENTITIES[LOCAL.identity].labels)
ALL_NODES = NODES | {"node3": Node(NodeName("node3"), "172.31.0.13")}
LABELS = {"node1": {"zone": "a"}, "node2": {"egress": "yes"}, "node3": {"egress": "yes"}}
SETTINGS = "request.loadbalancer.settings-get"


def policy(name: str = "partner", zone: str = "", **gateway: object) -> str:
    nodes = {"nodeSelector": {"matchLabels": {"zone": zone}}} if zone else {}
    spec = {
        "selectors": [{"podSelector": {"matchLabels": {"app": "web"}}, **nodes}],
        "destinationCIDRs": ["0.0.0.0/0", "::/0"],
        "excludedCIDRs": ["203.0.113.0/24"],
        "egressGateway": {"nodeSelector": {"matchLabels": {"egress": "yes"}}, "egressIP": ADDRESS, **gateway},
    }
    return json.dumps(
        {"apiVersion": "cilium.io/v2", "kind": "CiliumEgressGatewayPolicy", "metadata": {"name": name}, "spec": spec}
    )


def flow(address: str, entity: str = "world-ipv4", verdict: PolicyVerdict = PolicyVerdict.ALLOWED) -> RecordedFlow:
    ends = RecordedPeer(POD.labels, "shop/web"), RecordedPeer((f"reserved:{entity}",), address=address)
    return RecordedFlow(*ends, protocol="TCP", port=443, verdict=verdict, egress=True, count=3, first_ns=1, last_ns=2)


FLOWS = (
    flow(PARTNER),
    flow("203.0.113.1"),
    flow("172.31.0.12", "remote-node"),
    flow("198.51.100.8", verdict=PolicyVerdict.DENIED),
)
NO_NODE = policy(nodeSelector={"matchLabels": {"egress": "typo"}})


def allow(request) -> Explained:
    server = request.destination.name
    sides = (
        Side(Direction.EGRESS, "shop/web", True, VerdictReason.OPEN),
        Side(Direction.INGRESS, server, True, VerdictReason.NOT_ENFORCED),
    )
    return Explained("shop/web", server, request.port.partition("/")[2] or "TCP", 443, True, *sides)


def script(cluster: FakeCluster, *responding: str, text: str = policy(), **served: ServedGroup) -> None:
    """Store a policy. node1 uses the first of the gateways that respond."""
    row = resolve_policy(parse_objects(text)[0].spec.policy, [(ALL_NODES[name], own) for name, own in LABELS.items()])
    group = row.groups[0].id
    cluster.tables = {
        "nodes": ALL_NODES,
        "endpoints": ENDPOINTS,
        "identities": IDENTITIES,
        "egress": {row.name: row},
        "egress-nodes": {name: EgressNode(own) for name, own in LABELS.items()},
    }
    cluster.answers = {
        SETTINGS: Settings("a", (Setting("egress_gateway", "true"),)),
        "request.policy.explain": allow,
        "request.recorder.flows": FlowPage(FLOWS),
        "node.node1.endpoint-list": LocalEndpoints((POD,)),
        "node.node1.egress": EgressStatus(used={group: UsedGroup("".join(responding[:1]), responding)}),
    }
    for node in ("node2", "node3"):
        cluster.answers[f"node.{node}.egress"] = EgressStatus(served={group: served.get(node, ServedGroup((ADDRESS,)))})


@pytest.mark.parametrize(
    ("text", "responding", "destination", "drop", "note"),
    [
        (
            policy(),
            ("node2", "node3"),
            PARTNER,
            "",
            f"partner sends shop/web through node2 as {ADDRESS} (standby: node3)",
        ),
        (policy(egressIP=""), ("node3",), PARTNER, "", f"through node3 as {ADDRESS} (no standby)"),
        (policy(), (), PARTNER, "no-egress-gateway", "node1 gets no response from node2, node3"),
        (NO_NODE, (), PARTNER, "no-egress-gateway", "no node matches 'egress in (typo)'"),
        (policy(), ("node2",), "2001:db8::1", "no-egress-gateway", "node2 has no address of that IP family"),
        (policy(), (), "203.0.113.1", "", ""),
        (policy(), (), "169.254.1.1", "", ""),
        (policy(zone="b"), (), PARTNER, "", ""),
    ],
    ids=["active", "failed over", "all down", "no node", "other family", "excluded", "link-local", "other zone"],
)
def test_explain_names_the_egress_gateway_in_use_or_the_drop(cluster, text, responding, destination, drop, note):
    script(cluster, *responding, text=text)
    run = cluster.run("policy", "explain", "shop/web", destination, "443", "--expect", "allowed", "-o", "json")
    assert (run.code, run.err, run.json["egress"]["blocked_by"]) == (bool(drop), "", drop)
    assert [note in each for each in run.json["egress"]["notes"]] == [True] * bool(note)


def test_explain_chooses_the_gateway_by_ip_family_and_knows_its_protocols(cluster):
    script(cluster, "node2", "node3", text=policy(egressIP=""), node3=ServedGroup((ADDRESS, "2001:db8::3")))
    assert "through node3 as 2001:db8::3 (no standby)" in cluster.run("explain", "shop/web", "2001:db8::1", "443").out
    assert "(nat-protocol)" in cluster.run("explain", "shop/web", PARTNER, "443/SCTP").out


def test_explain_and_egress_list_follow_a_pod_to_another_entry_of_a_list(cluster):
    script(cluster, "node2", "node3")
    row = cluster.tables["egress"]["partner"]
    (whole,) = row.groups
    row = replace(row, groups=tuple(replace(whole, id=n, nodes=(each,)) for n, each in enumerate(whole.nodes, 1)))
    cluster.tables["egress"] = {"partner": row}
    (own, first), (other, second) = ((each.id, each.nodes[0].name) for each in rank_groups(row, "shop/web"))

    def show(own_use, other_use):
        cluster.answers["node.node1.egress"] = EgressStatus(used={own: own_use, other: other_use})
        states = {each["node"]: each["state"] for each in cluster.run("egress", "list", "-o", "json").json}
        (note,) = cluster.run("explain", "shop/web", PARTNER, "443", "-o", "json").json["egress"]["notes"]
        return states[first], states[second], note.partition(" through ")[2]

    healthy = show(UsedGroup(first, (first,)), UsedGroup(second, (second,), is_spare=True))
    assert healthy == ("active", "standby", f"{first} as {ADDRESS} (standby: {second})")
    failed = show(UsedGroup(is_spare=True), UsedGroup(second, (second,)))
    assert failed == ("unreachable", "active", f"{second} as {ADDRESS} (no standby)")


def test_explain_warns_if_it_cannot_read_the_egress_gateway_policies(cluster):
    script(cluster, "node2")
    cluster.tables["egress"] = UNAVAILABLE
    assert "failed to look up the flow's egress gateway" in cluster.run("explain", "shop/web", PARTNER, "443").err
    cluster.answers[SETTINGS] = Settings("a", (Setting("egress_gateway", "false"),))
    assert cluster.run("explain", "shop/web", PARTNER, "443").err == ""
    assert "egressGateway.enabled" in cluster.run("egress", "list").err


def test_egress_list_shows_what_the_nodes_use(cluster):
    script(cluster, "node2", "node3")
    assert cluster.run("egress", "list").table[1:] == [
        ["partner", "node2", ADDRESS, "-", "active", "node1"],
        ["partner", "node3", ADDRESS, "-", "standby", "-"],
    ]
    cluster.answers["node.node2.egress"] = None  # its kernel still forwards
    run = cluster.run("egress", "list", "partner", "-o", "json")
    assert (run.code, [each["state"] for each in run.json]) == (3, ["active", "standby"])
    assert "partner" in cluster.run("egress", "list", "partnr").err


def test_egress_list_gives_the_reason_for_each_problem(cluster):
    full = ServedGroup((ADDRESS,), exhausted=(PortExhaustion(ADDRESS, f"{PARTNER}:443/TCP", 5),))
    script(cluster, node2=ServedGroup(problem="no device has the address"), node3=full)
    run = cluster.run("egress", "list")
    assert [row[4] for row in run.table[1:]] == ["failed", "unreachable"]
    assert "partner: node2: no device has the address" in run.err
    assert f"no free port for {PARTNER}:443/TCP (5 drops)" in run.err
    script(cluster, text=NO_NODE)
    assert "partner: no node matches" in cluster.run("egress", "list").err


@pytest.mark.parametrize(
    ("words", "text", "source", "code"),
    [
        ("-f -", policy(egressIP="192.0.2.11"), "192.0.2.11", 0),
        ("-f - --fail-on any", policy("earlier", egressIP="", interface="eth1"), "eth1 of node2", 1),
        ("-f - --fail-on any", policy("ranked-later", egressIP="192.0.2.11"), "", 0),
        ("-f -", policy(zone="a"), "", 0),
        ("-f -", policy(zone="b"), "its own node", 0),
        ("-f -", NO_NODE, "dropped", 1),
        ("--delete cegp/partner", "", "its own node", 0),
    ],
    ids=["address", "wins", "loses", "same zone", "other zone", "no node", "deletion"],
)
def test_policy_diff_lists_the_flows_whose_source_address_changes(cluster, words, text, source, code):
    script(cluster, "node2")
    run = cluster.run("policy", "diff", *words.split(), "-o", "json", text=text)
    found = [(each["destination"], *each["old_sources"], *each["new_sources"]) for each in run.json["source_changes"]]
    assert (run.code, found) == (code, [(PARTNER, ADDRESS, source)] * bool(source))
    assert (f"1 recorded flow: shop/web -> {PARTNER}" in run.err) is bool(source)


def test_policy_diff_compares_egress_gateway_policies_without_a_cluster(cilia, tmp_path):
    (tmp_path / "flows").write_text(json.dumps(as_data(FLOWS)))
    (tmp_path / "now").write_text(policy())
    words = ("policy", "diff", "--flows", str(tmp_path / "flows"), "--policies", str(tmp_path / "now"))
    assert cilia(*words, "-f", "-", text=policy(zone="a", egressIP="192.0.2.11")).table[1:] == [
        ["shop/web", PARTNER, "443/TCP", "3", ADDRESS, "192.0.2.11 on some nodes", "partner"]
    ]
    assert "partnr" in cilia(*words, "--delete", "cegp/partnr").err
    assert "spec.egressGateway.egressIP" in cilia(*words, "-f", "-", text=policy(egressIP="odd")).err


@pytest.mark.parametrize("setting", ["true", "false"])
def test_sysdump_asks_only_agents_with_the_egress_gateway_for_its_state(cluster, setting):
    script(cluster, "node2")
    report = Report("node1", "", "", "", {"egress_gateway": setting}, "", ())
    cluster.answers |= {"node.node1.status": status(NODE1), "node.node1.report": report}
    asyncio.run(collect_node(FakeSession(FakeBus(cluster), cluster), collection := Collection(10), NODE1))
    assert ("nodes/node1/egress.json" in collection.files) is (setting == "true")


def test_a_pod_named_egress_can_be_explained_without_the_word_policy():
    assert reorder_arguments(["explain", "egress", "db", "80"]).words == ["policy", "explain", "egress", "db", "80"]


def test_explain_names_the_egress_gateway_for_a_label_that_the_identity_lacks(cluster):
    script(cluster, "node2")
    cluster.answers["node.node1.endpoint-list"] = LocalEndpoints((replace(POD, ignored_labels=("k8s:app=web",)),))
    run = cluster.run("policy", "explain", "shop/web", PARTNER, "443", "-o", "json")
    assert (run.code, [each["gateway"] for each in run.json["egress_paths"]]) == (0, ["node2"])
