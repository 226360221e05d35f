"""Tests that commands show a remote pod with its cluster and never confuse it with a local pod."""

import pytest
from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowBatch, FlowKind, FlowVerdict, labels_in_flows
from cilia.contracts.flows import FlowPage, PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.identity_service import PodsLocated
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.labels import cluster_label
from cilia.contracts.mesh import Cluster
from cilia.contracts.replicas import ReplicaStatus
from cilia.contracts.tables import Endpoint, EndpointKey, IdentityRow, Node
from cilia.flows.selection import Selection
from cilia.flows.traffic import Traffic, TrafficCounter
from cilia.model.policy.observed.flows import name_of
from tests.unit.cli.commands.fake_cluster import FakeCluster
from tests.unit.cli.commands.samples import DROP, ENDPOINTS, IDENTITIES, NODE1, NODES
from tests.unit.cli.commands.test_monitor import SUBJECT, lines

OURS, OF_B = IDENTITIES[Identity(300)].labels, cluster_label("b")
THEIRS = (*OURS, OF_B)
NODE = Node(NodeName("b/node1"), "172.31.1.11", pod_cidrs=("10.245.0.0/26",))
WEB = Endpoint(NODE.name, EndpointId(7), Identity(0x20100), "10.245.0.2", "", "shop", "web")
FROM_OURS = replace(DROP, source_labels=OURS, destination_labels=IDENTITIES[Identity(400)].labels)
FROM_THEIRS = replace(FROM_OURS, source=WEB.ipv4, source_identity=WEB.identity, source_labels=THEIRS)
FROM_UNKNOWN = replace(FROM_THEIRS, source="10.245.0.9", source_endpoint="", source_labels=(OF_B, "reserved:pod"))


@pytest.fixture(autouse=True)
def mesh(cluster: FakeCluster) -> None:
    cluster.tables = {
        "nodes": NODES,
        "endpoints": ENDPOINTS | {EndpointKey(WEB.node, WEB.id): WEB},
        "identities": IDENTITIES | {WEB.identity: IdentityRow(THEIRS)},
        "clusters": {"b": Cluster("b", 2, 8, ("10.245.0.0/16",))},
        "remote-nodes": {NODE.name: NODE},
    }
    cluster.answers["request.mesh.status"] = ReplicaStatus("a", True, "", 1)


@pytest.mark.parametrize(
    ("line", "names"),
    [
        ("list -n shop", ["shop/db", "shop/web"]),
        ("list -n shop --clusters shop", ["shop/db", "shop/web"]),
        ("list --clusters b", ["b/shop/web"]),
        ("list --clusters all -l app=web", ["shop/web", "b/shop/web"]),
        ("list --node b/node1", ["b/shop/web"]),
        ("list shop/web", ["shop/web"]),
        ("get b/shop/web", ["b/shop/web"]),
        ("get b/node1/7", ["b/shop/web"]),
    ],
)
def test_remote_endpoints_are_listed_without_querying_remote_nodes(
    cluster: FakeCluster, line: str, names: list[str]
) -> None:
    rows = cluster.run("endpoint", *line.split()).table[1:]
    assert [row[0] for row in rows] == names
    assert [row[0] for row in rows if "remote" in row] == [name for name in names if name.startswith("b/")]
    assert not [each for each in cluster.requests if "b/" in each.subject]


@pytest.mark.parametrize("line", ["delete b/shop/web", "delete -n shop -l app=web", "audit b/shop/web on"])
def test_commands_refuse_to_modify_remote_cluster_endpoint(cluster: FakeCluster, line: str) -> None:
    cluster.tables["endpoints"] = {EndpointKey(WEB.node, WEB.id): WEB}
    assert cluster.run("endpoint", *line.split()).code == 2
    assert not [each for each in cluster.requests if each.subject.startswith("node.")]


def test_identity_list_adds_cluster_column_for_remote_identities(cluster: FakeCluster) -> None:
    assert cluster.run("identity", "list", "-l", "app=web").table == [
        ["IDENTITY", "CLUSTER", "NAMESPACE", "LABELS"],
        ["300", "-", "shop", "app=web"],
        [str(WEB.identity), "b", "shop", "app=web"],
    ]


def test_remote_cluster_ip_is_never_shown_as_world(cluster: FakeCluster) -> None:
    cluster.answers["request.identity.locate"] = PodsLocated((WEB,))
    assert cluster.run("ip", "get", WEB.ipv4, NODE.ipv4, "10.245.0.9").table[1:] == [
        [WEB.ipv4, "b/shop/web", "endpoint", str(WEB.identity), "b/node1"],
        [NODE.ipv4, "b/node1", "node", "-", "b/node1"],
        ["10.245.0.9", "cluster b", "remote", str(0x200FF), "b/node1"],
    ]
    assert "b/" not in cluster.run("ip", "list").out
    assert {row[-1] for row in cluster.run("ip", "list", "--clusters", "b").table[1:]} == {"b/node1"}


def test_flows_show_cluster_of_remote_endpoint(cluster: FakeCluster) -> None:
    cluster.published[SUBJECT] = [FlowBatch(NODE1, (FROM_THEIRS, FROM_UNKNOWN))]
    assert [line.split(" TCP")[0] for line in lines(cluster.run("observe", "--count", "2").out)] == [
        "node1: b/shop/web:40000 -> shop/db:5432",
        "    cilia policy explain --from b/shop/web --to shop/db --port 5432/TCP",
        "node1: 10.245.0.9:40000 (pod of b) -> shop/db:5432",
        "    cilia policy explain --from 10.245.0.9 --to shop/db --port 5432/TCP",
    ]


@pytest.mark.parametrize("flow", [FROM_THEIRS, FROM_UNKNOWN])
def test_jsonpb_flows_include_source_and_destination_cluster(cluster: FakeCluster, flow: Flow) -> None:
    cluster.published[SUBJECT] = [FlowBatch(NODE1, (flow,))]
    seen = cluster.run("--cluster", "shop", "observe", "--count", "1", "-o", "jsonpb").json["flow"]
    assert (seen["source"]["cluster_name"], seen["destination"]["cluster_name"]) == ("b", "shop")
    assert seen["node_name"] == "shop/node1"


@pytest.mark.parametrize(
    ("line", "wanted"),
    [
        ("--from-cluster b", "theirs unknown"),
        ("--from-cluster shop", "ours"),
        ("--from-cluster .", "ours"),
        ("--to-cluster b", ""),
        ("--not --peer-cluster b", "ours"),
        ("--from shop/web", "ours"),
        ("--from b/shop/web", "theirs"),
        ("--from shop/shop/web", "ours"),
        ("--from-pod shop/web", "ours theirs"),
        ("--from-pod b/shop/w", "theirs"),
        ("--from-workload shop/shop/web", "ours"),
        ("--from-ip 10.245.0.2", "theirs"),
    ],
)
def test_live_and_recorded_flows_are_filtered_by_cluster(cluster: FakeCluster, line: str, wanted: str) -> None:
    flows = {"ours": FROM_OURS, "theirs": FROM_THEIRS, "unknown": FROM_UNKNOWN}
    cluster.run("observe", "--timeout", "1", *line.split())
    selection = Selection(cluster.observed[0])
    assert [name for name, flow in flows.items() if selection.matches(flow)] == wanted.split()

    sources = RecordedPeer(OURS, "shop/web"), RecordedPeer(THEIRS, "shop/web"), RecordedPeer((OF_B,))
    db = RecordedPeer(FROM_OURS.destination_labels, "shop/db")
    recorded = tuple(RecordedFlow(each, db, "TCP", 5432, PolicyVerdict.ALLOWED) for each in sources)
    assert [*map(name_of, sources)] == ["shop/web", "b/shop/web", "pod of b"], "as policy diff says"
    cluster.answers["request.recorder.flows"] = FlowPage(recorded)
    printed = {"ours": "shop/web", "theirs": "b/shop/web", "unknown": "pod of b"}
    assert [row[0] for row in cluster.run("flows", *line.split()).table[1:]] == [*map(printed.get, wanted.split())]


def test_invalid_cluster_name_is_rejected(cluster: FakeCluster) -> None:
    for line in ("observe --to-cluster a,b=c", "endpoint list --clusters B!"):
        run = cluster.run(*line.split())
        assert run.code == 2
        assert line.split()[-1] in run.err


def test_remote_cluster_traffic_is_counted_separately_at_egress() -> None:
    leaving = replace(FROM_OURS, kind=FlowKind.VERDICT, verdict=FlowVerdict.FORWARDED, reason="", tcp_flags=2)
    leaving, tally = replace(leaving, direction=Direction.EGRESS), TrafficCounter()
    tally.add((leaving, replace(leaving, destination_labels=THEIRS), FROM_OURS, FROM_THEIRS, FROM_UNKNOWN))
    assert tally.take() == {
        ("shop/web", "b/shop/db"): Traffic(flows=1),
        ("shop/web", "shop/db"): Traffic(drops=1),
        ("b/shop/web", "shop/db"): Traffic(drops=1),
        ("pod of b", "shop/db"): Traffic(drops=1),
    }


def test_flow_label_truncation_keeps_cluster_label() -> None:
    assert OF_B in labels_in_flows((*(f"k8s:a{number}=b" for number in range(250)), OF_B))
