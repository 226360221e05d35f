"""Tests the overall result and exit code of ``cilia status`` when individual components fail."""

import time
from typing import Any

import pytest
from msgspec import Raw, json
from msgspec.structs import replace

from cilia.client.status.checks import check_kvstore, check_policies, check_service, check_stored_values
from cilia.contracts.agent import AgentState, LoopName, LoopStatus
from cilia.contracts.identities import Numbering
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.inspection import PolicySummary
from cilia.contracts.mesh import Membership, Reach, Remote, Standing
from cilia.contracts.mesh_service import Counts, MeshReport, RemoteReport
from cilia.contracts.principals import SERVICES
from cilia.contracts.replicas import KvstoreMember, ReplicaStatus
from cilia.contracts.summaries import SummaryPage
from cilia.contracts.tables import Finding, Staleness
from tests.unit.cli.commands.fake_cluster import REFUSED, UNAVAILABLE, FakeCluster
from tests.unit.cli.commands.samples import NODE1, NODE2, NODES, status
from tests.unit.cli.commands.test_encrypt import NODE, OFF, ON, STATUS, STUCK

MEMBER = KvstoreMember("a:2379", has_leader=True, size_bytes=10**6, quota_bytes=10**9)
AWAY = KvstoreMember("b:2379", "no answer")
LEADER = ReplicaStatus("one", True, kvstore=(MEMBER,))
SUMMARY = PolicySummary("default", False, Revision(7), 2, nodes=(NODE2,))


@pytest.fixture
def well(cluster: FakeCluster) -> FakeCluster:
    cluster.monkeypatch.setenv("CILIA_NATS_URLS", "nats://elsewhere")
    cluster.tables["nodes"] = NODES
    cluster.answers |= {f"request.{service}.status": (LEADER,) for service in SERVICES}
    cluster.answers |= {f"node.{node}.status": status(node, uptime_seconds=1390.0) for node in NODES}
    cluster.answers["request.policy.summary"] = SUMMARY
    return cluster


def test_cilia_status_of_healthy_cluster_prints_summary_then_components(well: FakeCluster) -> None:
    run = well.run("status")
    assert (run.code, run.err) == (0, "")
    assert run.table[-1] == ["node2", "ready", "2/2", "2/2", "61.4 MB", "23m", "172.31.0.12", "10.244.0.64/26"]
    assert well.run("status", "--brief").out == "OK: cluster shop, 2 nodes, 4 endpoints\n"
    shown = well.run("status", "-o", "json").json
    assert (shown["verdict"], shown["agents"][0]["loops"][0]["name"]) == ("ok", "ipcache")


@pytest.mark.parametrize(
    ("answer", "said"),
    [
        (status(NODE1, state=AgentState.STARTING), "starting: its tables are not synced yet"),
        (status(NODE1, state=AgentState.DEGRADED, ailment="the disk is full"), "degraded: the disk is full"),
        (REFUSED, "it makes no sense"),
        (None, "its agent is not responding; the data plane keeps its last state"),
    ],
)
def test_cilia_status_names_not_ready_node_with_reason(well: FakeCluster, answer: Any, said: str) -> None:
    well.answers["node.node1.status"] = answer
    run = well.run("status")
    assert (run.code, run.table[0]) == (1, ["DEGRADED: agents: 1 of 2 ready, not ready: node1 (and 1 more)"])
    assert ["node1", "ERROR", said] in run.table


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"defences_off": ("offloads",)}, "protection disabled: offloads"),
        ({"unprotected_containers": ("nginx",)}, "not protected: nginx"),
        ({"endpoints_ready": 1}, "1 endpoint not ready"),
        ({"endpoints_audited": 2}, "2 endpoints in audit mode"),
        (
            {"loops": (LoopStatus(LoopName.DRIFT, 9, 0, 2, "gone"),)},
            "drift: repaired 2 external changes to kernel state",
        ),
        ({"loops": (LoopStatus(LoopName.FLOWS, 0, 0, 42, "limit"),)}, "42 flow events were not shown: limit"),
        ({"loops": (LoopStatus(LoopName.FLOW_QUOTA, 9, 1, 0, "endpoint 7"),)}, "endpoint 7: at the conntrack quota"),
        ({"loops": (LoopStatus(LoopName.RECORDS, 9, 0, 2),)}, "2 damaged endpoint state files"),
    ],
)
def test_warning_fails_cilia_status_only_in_strict_mode(well: FakeCluster, fields: dict[str, Any], said: str) -> None:
    well.answers["node.node1.status"] = status(NODE1, **fields)
    run = well.run("status")
    assert run.out.startswith(f"WARNING: node1: {said}")
    assert (run.code, well.run("status", "--strict").code) == (0, 1)


@pytest.mark.parametrize("name", [LoopName.DRIFT, LoopName.FLOWS, LoopName.RECORDS])
def test_cilia_status_does_not_warn_of_old_events(well: FakeCluster, name: LoopName) -> None:
    well.answers["node.node1.status"] = status(NODE1, loops=(LoopStatus(name, 9, 0, 2, is_quiet=True),))
    assert well.run("status", "--strict").code == 0


def test_cilia_status_shows_stale_nodes_and_operator_warnings(well: FakeCluster) -> None:
    well.tables["stale"] = {NODE1: Staleness(time.time_ns() - 400 * 10**9, 7200.0)}
    well.tables["findings"] = {"certificate/ipam": Finding("it ends")}
    del well.answers["node.node1.status"]
    run = well.run("status")
    assert "node1 is stale: no heartbeat for 6m" in run.out
    assert ["certificate", "WARNING", "ipam: it ends"] in run.table


def test_cilia_status_takes_agent_list_from_policy_service_when_ipam_is_down(well: FakeCluster) -> None:
    well.tables["nodes"] = UNAVAILABLE
    run = well.run("status")
    assert (run.code, run.table[-1][:2]) == (1, ["node2", "ready"])


def test_cilia_status_of_large_cluster_queries_only_agents_with_overdue_reports(well: FakeCluster) -> None:
    names = [NodeName(f"n{number:04}") for number in range(5000)]
    well.tables["nodes"] = dict.fromkeys(names, NODES[NODE1])
    well.tables["stale"] = {name: Staleness(time.time_ns() - at * 10**9, 7200.0) for at, name in enumerate(names[:40])}
    summaries = dict.fromkeys(names[100:], Raw(json.encode(status(NODE1, tables=()))))
    summaries[names[-1]] = Raw(json.encode(status(NODE1, state=AgentState.DEGRADED, ailment="the disk is full")))
    well.answers["request.ipam.summaries"] = SummaryPage(summaries, tuple(names[:100]))
    run = well.run("status")
    assert run.out.startswith("DEGRADED: agents: 4899 of 5000 ready, not ready: n0000, n0001, n0002 and 98 more")
    assert [row[0] for row in run.table if "ERROR" in row] == [
        "agents",
        "n0000 and 39 more",
        "n0040 and 59 more",
        "n4999",
    ]
    assert [row[:2] for row in run.table[-10:-8]] == [["n4999", "degraded"], ["n0100", "ready"]]
    assert len(run.table) < 40
    assert sum(each.subject.startswith("node.") for each in well.requests) == 100
    well.tables["nodes"] = dict.fromkeys(names[:101], NODES[NODE1])
    assert {check["part"] for check in well.run("status", "-o", "json").json["checks"]} >= {*names[:100]}


def test_cilia_status_fresh_flag_queries_every_agent_of_large_cluster(well: FakeCluster) -> None:
    well.monkeypatch.setattr("cilia.client.status.responses.SMALL_CLUSTER_NODES", 1)
    well.answers["request.ipam.summaries"] = SummaryPage(dict.fromkeys(NODES, Raw(json.encode(status(NODE1)))))
    del well.answers["node.node1.status"]
    assert (well.run("status").code, well.run("status", "--fresh").code) == (0, 1)
    assert well.run("status", "-o", "json").code == 1


def test_cilia_status_wait_ends_when_healthy_or_on_timeout(well: FakeCluster) -> None:
    well.answers["request.ipam.status"] = [*[UNAVAILABLE] * 20, (LEADER,)]
    assert well.run("status", "--wait", "--timeout", "5s").code == 1
    run = well.run("status", "--wait")
    assert (run.code, run.err) == (0, "waiting: ipam: no replica responds\n")


@pytest.mark.parametrize(
    ("members", "level", "said"),
    [
        ((MEMBER, replace(AWAY, endpoint="a:2379")), "ok", "1 of 1 member, quorum, 1.0 MB of 1.0 GB"),
        ((), "warning", "state unknown"),
        ((AWAY,), "error", "no member responds"),
        ((MEMBER, AWAY), "error", "members outside the quorum: b:2379"),
        ((replace(MEMBER, has_leader=False), AWAY), "error", "no quorum"),
        ((replace(MEMBER, size_bytes=9 * 10**8),), "warning", "nearly full"),
        ((KvstoreMember("a:2379", has_leader=True),), "ok", "1 of 1 member, quorum, size unknown"),
    ],
)
def test_etcd_health_depends_on_quorum_and_free_space(
    members: tuple[KvstoreMember, ...], level: str, said: str
) -> None:
    check = check_kvstore(members)
    assert (check.level, check.detail[: len(said)]) == (level, said)


@pytest.mark.parametrize("fault", [{"leading": False}, {"ailment": "deaf"}, {"expected_replicas": 2}])
def test_component_health_requires_leader_and_healthy_replicas(fault: dict[str, Any]) -> None:
    assert check_service("ipam", [replace(LEADER, **fault)]).level == "error"


def test_cilia_status_reports_unreadable_policy_as_error() -> None:
    *_, check = check_policies(replace(SUMMARY, conditions={"unreadable": 1}))
    assert (check.level, check.detail) == ("error", "2 stored, 1 unreadable")


def test_cilia_status_shows_hubble_only_when_deployed(well: FakeCluster) -> None:
    assert "hubble" not in well.run("status").out
    well.answers["request.hubble.status"] = (ReplicaStatus("a", True, "the disk is full"),)
    assert ["hubble", "WARNING", "a: the disk is full; 1 replica"] in well.run("status").table


def test_cilia_status_shows_fault_of_remote_mesh_cluster_as_warning(well: FakeCluster) -> None:
    assert "mesh" not in well.run("status").out
    well.answers["node.node1.status"] = status(NODE1, loops=(LoopStatus(LoopName.MESH, 1, 0, 0, ""),))
    assert well.run("status", "--brief").out == "DEGRADED: mesh: no replica responds\n"
    ours, theirs = (Membership(name, Numbering(), (), (), "") for name in ("shop", "west"))
    west = RemoteReport(Remote(theirs, ("west:1",)), Standing(Reach.READY), Counts())
    well.answers |= {"request.mesh.status": (LEADER,), "request.mesh.survey": MeshReport(ours, (), Counts(), (west,))}
    assert ["clusters", "OK", "1 remote: west"] in well.run("status").table
    silent = replace(west, standing=Standing(Reach.SILENT, "no route"), age_seconds=70)
    well.answers["request.mesh.survey"] = MeshReport(ours, (), Counts(), (silent,))
    assert well.run("status", "--brief").out == "WARNING: shop <- west: silent, last contact 70s ago\n"


def test_cilia_status_lists_etcd_keys_with_unreadable_values() -> None:
    (check,) = check_stored_values([LEADER, replace(LEADER, unreadable=("cilia/v1/a/nodes/n1",))])
    assert (check.level, "cilia/v1/a/nodes/n1" in check.detail) == ("error", True)
    assert not [*check_stored_values([LEADER])]


@pytest.mark.parametrize(
    ("answer", "node", "verdict", "said"),
    [
        (OFF, None, "OK", "off"),
        (ON, replace(NODE, implementation="wireguard-go"), "OK", "on for pod traffic; wireguard-go on node1, node2"),
        (ON, None, "DEGRADED", "step strict, but some nodes are not: node1 at off"),
        (ON, replace(NODE, waiting="port in use"), "WARNING", "node1 (port in use)"),
        (replace(ON, warnings=("west does not encrypt",)), NODE, "WARNING", "west does not encrypt"),
        (STUCK, None, "WARNING", "waiting for node2 (no WireGuard)"),
        (replace(STUCK, plan=replace(STUCK.plan, changed_ns=1)), None, "DEGRADED", "waiting for node2"),
        (REFUSED, NODE, "OK", "nodes report the state strict"),
    ],
)
def test_cilia_status_reports_encryption_health(
    well: FakeCluster, answer: Any, node: Any, verdict: str, said: str
) -> None:
    well.answers |= {STATUS: answer, **{f"node.{name}.status": status(name, encryption=node) for name in NODES}}
    run = well.run("status")
    assert run.out.startswith(verdict)
    assert any(said in row[2] for row in run.table if row[:1] == ["encryption"])


@pytest.mark.parametrize("answer", [None, REFUSED])
def test_cilia_status_does_not_warn_if_old_ipam_cannot_report_encryption(well: FakeCluster, answer: Any) -> None:
    well.answers[STATUS] = answer
    run = well.run("status", "--strict")
    assert (run.code, run.err, len(well.messages(STATUS))) == (0, "", 1)
