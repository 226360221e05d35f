"""``cilia config``: settings of nodes side by side, their differences, and changes of them."""

import pytest

from cilia.contracts.ids import NodeName
from cilia.contracts.settings import ChangeSettings, Setting, Settings
from cilia.contracts.tables import Node
from tests.unit.cli.commands.fake_cluster import REFUSED, FakeCluster
from tests.unit.cli.commands.samples import NODE1, NODE2, NODES, status


def settings(node: str, limit: str = "500", source: str = "") -> Settings:
    own = Setting("node", node, "flag --node", is_own=True)
    return Settings(node, (own, Setting("event_limit", limit, source, is_live=True), Setting("routing", "overlay")))


@pytest.fixture
def nodes(cluster: FakeCluster) -> FakeCluster:
    cluster.tables["nodes"] = NODES
    for node in (NODE1, NODE2):
        cluster.answers[f"node.{node}.settings-get"] = settings(node)
    return cluster


def test_config_view_merges_settings_that_are_equal_across_nodes(nodes: FakeCluster) -> None:
    assert nodes.run("config", "view").table == [
        ["SETTING", "VALUE", "FROM", "CHANGES", "ON"],
        ["event_limit", "500", "default", "immediately", "all"],
        ["routing", "overlay", "default", "on restart", "all"],
    ]
    assert nodes.run("config", "view", "--node", "node2").table[:2] == [
        ["SETTING", "VALUE", "FROM", "CHANGES"],
        ["node", "node2", "flag --node", "on restart"],
    ]
    assert nodes.run("config", "view", "-o", "json").json[0]["settings"][1]["is_live"]


def test_config_diff_lists_differences_and_exits_1(nodes: FakeCluster) -> None:
    run = nodes.run("config", "diff")
    assert (run.code, run.out, run.err) == (0, "", "no differences\n")
    nodes.answers["node.node2.settings-get"] = settings(NODE2, "77", "environment CILIA_EVENT_LIMIT")
    run = nodes.run("config", "diff")
    assert run.code == 1
    assert run.table[1:] == [
        ["event_limit", "500", "default", "node1"],
        ["event_limit", "77", "environment CILIA_EVENT_LIMIT", "node2"],
    ]
    assert [each["setting"]["value"] for each in nodes.run("config", "diff", "-o", "json").json] == ["500", "77"]


def test_config_diff_reports_setting_missing_from_one_agent_version(nodes: FakeCluster) -> None:
    nodes.answers["node.node1.settings-get"] = Settings(NODE1, settings(NODE1).settings[1:-1])
    assert nodes.run("config", "diff").table[1:] == [
        ["routing", "(no such setting)", "default", "node1"],
        ["routing", "overlay", "default", "node2"],
    ], "its own 'node', which the former version lacks too, is none"


def test_cilia_status_reports_config_differences_unless_agent_is_too_old(nodes: FakeCluster) -> None:
    nodes.answers["node.node1.status"] = status(NODE1, settings="a")
    for other, said in (("a", False), ("b", True), ("", False)):
        nodes.answers["node.node2.status"] = status(NODE2, settings=other)
        assert ("cilia config diff" in nodes.run("status", "--nats", "nats://elsewhere").out) is said


def test_config_set_prints_affected_nodes_duration_and_persistence_hint(nodes: FakeCluster) -> None:
    nodes.answers["node.node1.settings-set"] = settings(NODE1, "9")
    nodes.answers["node.node2.settings-set"] = REFUSED
    run = nodes.run("config", "set", "event_limit=9", "log.level=debug")
    assert run.code == 1
    assert "node2: invalid: it makes no sense" in run.err
    assert (
        "changed on node1 until the next restart; to make it permanent, set CILIA_EVENT_LIMIT, CILIA_LOG_LEVEL"
        in run.err
    )
    assert nodes.messages("node.node1.settings-set") == [ChangeSettings({"event_limit": "9", "log.level": "debug"})]


def test_config_diff_truncates_long_node_lists(cluster: FakeCluster) -> None:
    names = [NodeName(f"node{number}") for number in range(1, 7)]
    cluster.tables["nodes"] = {name: Node(name, "192.0.2.1", "") for name in names}
    for name in names:
        cluster.answers[f"node.{name}.settings-get"] = settings(name, "9" if name == "node6" else "500")
    assert [row[-1] for row in cluster.run("config", "diff").table[1:]] == ["node1, node2, node3 and 2 more", "node6"]
