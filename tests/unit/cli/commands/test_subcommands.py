"""Tests the commands for nodes, endpoints, identities, addresses and maps."""

import time
from collections.abc import Mapping
from typing import Any

import msgspec
import pytest

from cilia.contracts.agent import EndpointReference, EndpointState, MapContents, MapList, MapQuery, MapSummary
from cilia.contracts.bgp import BgpPeer, BgpPeers
from cilia.contracts.history import PolicyHistory
from cilia.contracts.ids import EndpointId, Revision
from cilia.contracts.ipam import DrainNode, PoolUsage, PoolUsages, UnregisterNode
from cilia.contracts.messages import Empty, Revised
from cilia.contracts.tables import EndpointKey, Pool, Staleness
from cilia.contracts.times import format_rfc3339
from tests.unit.cli.commands.fake_cluster import REFUSED, UNAVAILABLE, FakeCluster
from tests.unit.cli.commands.samples import ENDPOINTS, IDENTITIES, LOCAL, NODE1, NODE2, NODES, TEXT

TABLES: dict[str, Mapping[Any, Any] | Exception] = {"nodes": NODES, "endpoints": ENDPOINTS, "identities": IDENTITIES}

FIXED = ("--address", "10.244.1.9", "--address", "fd00::9", "-o", "json")


def test_node_list_is_sorted_by_name(cluster: FakeCluster) -> None:
    cluster.tables = TABLES
    run = cluster.run("node", "list")
    assert run.code == 0
    assert run.table == [
        ["NODE", "HEARTBEAT", "ADDRESS", "POD CIDRS", "LABELS"],
        ["node1", "ok", "172.31.0.11,fd00:31::11", "10.244.0.0/26,fd00:10::/64", "zone=a"],
        ["node2", "ok", "172.31.0.12", "10.244.0.64/26", "-"],
    ]
    defaults = {
        "addresses": [],
        "draining": False,
        "in_kubernetes": "",
        "routing": "",
        "wireguard": [],
        "has_envoy": False,
        "is_absent": False,
        "is_cordoned": False,
        "has_host_firewall": False,
        "has_egress_gateway": False,
        "runs_cilium": False,
        "cilium_routers": [],
        "keeps_pod_addresses": False,
        "stale_since": None,
        "stale_since_ns": 0,
    }
    assert cluster.run("node", "list", "-o", "json").json == [
        {
            "name": "node1",
            "ipv4": "172.31.0.11",
            "ipv6": "fd00:31::11",
            "labels": ["zone=a"],
            "pod_cidrs": ["10.244.0.0/26", "fd00:10::/64"],
            **defaults,
        },
        {
            "name": "node2",
            "ipv4": "172.31.0.12",
            "ipv6": "",
            "labels": [],
            "pod_cidrs": ["10.244.0.64/26"],
            **defaults,
        },
    ]


def test_stale_node_is_listed_with_heartbeat_age(cluster: FakeCluster) -> None:
    since_ns = time.time_ns() - 3_900 * 10**9
    cluster.tables = TABLES | {"stale": {NODE2: Staleness(since_ns)}}
    assert [row[1] for row in cluster.run("node", "list").table] == ["HEARTBEAT", "ok", "stale for 65m"]
    assert cluster.run("node", "list", "-o", "json").json[1]["stale_since"] == format_rfc3339(since_ns)


def test_node_delete_requires_stale_node_or_force_flag(cluster: FakeCluster) -> None:
    cluster.answers["request.ipam.unregister"] = Revised(Revision(9))
    assert cluster.run("node", "delete", "node2").err == "node node2 removed\n"
    assert cluster.run("node", "delete", "node2", "--force").code == 0
    asked = [request.message for request in cluster.requests]
    assert asked == [UnregisterNode(NODE2, only_stale=True), UnregisterNode(NODE2)]
    cluster.answers["request.ipam.unregister"] = REFUSED
    assert cluster.run("node", "delete", "node2").code != 0


def test_endpoints_are_listed_when_agents_and_policy_service_are_down(cluster: FakeCluster) -> None:
    cluster.tables = TABLES
    run = cluster.run("endpoint", "list")
    assert run.table == [
        ["ENDPOINT", "IPV4", "IPV6", "IDENTITY", "NODE", "ID", "STATE", "ENFORCEMENT", "AUDIT", "LABELS"],
        ["default/probe", "-", "fd00:10::3", "500", "node1", "8", *["unknown"] * 3, "-"],
        ["shop/db", "10.244.0.66", "-", "400", "node2", "1", *["unknown"] * 3, "app=db"],
        ["shop/web", "10.244.0.2", "fd00:10::2", "300", "node1", "7", *["unknown"] * 3, "app=web"],
    ]
    assert "warning: no response from node1, node2\n" in run.err
    assert [row["name"] for row in cluster.run("endpoint", "list", "-o", "json").json] == ["probe", "db", "web"]


def test_identities_are_listed_with_the_reserved_ones_first(cluster: FakeCluster) -> None:
    cluster.tables = TABLES
    rows = cluster.run("identity", "list").table
    assert rows[1:3] == [["0", "-", "reserved:unknown"], ["1", "-", "reserved:host"]]
    assert rows[-2:] == [["300", "shop", "app=web"], ["400", "shop", "app=db"]]
    found = {row["identity"]: row for row in cluster.run("identity", "list", "-o", "json").json}
    assert (found[1]["reserved"], found[300]["reserved"]) == (True, False)
    assert found[300]["labels"] == list(IDENTITIES[300].labels)  # type: ignore[index]


@pytest.mark.parametrize(("number", "labels"), [("300", "app=web"), ("6", "reserved:remote-node")])
def test_identity_get_shows_identity_by_id(cluster: FakeCluster, number: str, labels: str) -> None:
    cluster.tables = TABLES
    _, (found, _, text) = cluster.run("identity", "get", number).table
    assert (found, text.split()[0]) == (number, labels)


def test_unknown_identity_id_is_named_in_error(cluster: FakeCluster) -> None:
    cluster.tables = TABLES
    run = cluster.run("identity", "get", "4711")
    assert (run.code, run.out, run.err) == (2, "", "cilia: no identity '4711'; 'cilia identity list' shows all\n")


def test_cli_lists_allocated_ips_with_their_owners(cluster: FakeCluster) -> None:
    cluster.tables = TABLES
    rows = cluster.run("ip", "list").table
    assert rows[0] == ["ADDRESS", "OWNER", "KIND", "IDENTITY", "NODE"]
    assert rows[1:4] == [
        ["172.31.0.11", "node1", "node", "-", "node1"],
        ["fd00:31::11", "node1", "node", "-", "node1"],
        ["10.244.0.1", "node1", "gateway", "-", "node1"],
    ]
    assert ["fd00:10::2", "shop/web", "endpoint", "300", "node1"] in rows
    assert len(rows) == 1 + 3 + 3 + 4, "what has no address of a family has no row for it"
    assert {row["address"]: row["identity"] for row in cluster.run("ip", "list", "-o", "json").json}[
        "10.244.0.66"
    ] == 400


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("node", "list"), "no nodes"),
        (("endpoint", "list"), "no endpoints"),
        (("ip", "list"), "no addresses in use"),
        (("policy", "list"), "no policies"),
    ],
    ids=" ".join,
)
def test_list_command_on_empty_cluster_prints_nothing_on_stdout(
    cluster: FakeCluster, words: tuple[str, ...], said: str
) -> None:
    run = cluster.run(*words)
    assert (run.code, run.out, run.err) == (0, "", f"{said}\n")
    assert cluster.run(*words, "-o", "json").json == []


@pytest.mark.parametrize("name", ["shop/web", "node1/7"])
def test_endpoint_get_shows_state_from_its_agent(cluster: FakeCluster, name: str) -> None:
    cluster.tables = TABLES
    cluster.answers["node.node1.endpoint-get"] = LOCAL
    run = cluster.run("endpoint", "get", name)
    assert run.table == [
        ["endpoint:", "shop/web (node1/7)"],
        ["state:", "ready"],
        ["identity:", "300"],
        ["labels:", "app=web,tier=front"],
        ["ipv4:", "10.244.0.2 via 10.244.0.1"],
        ["interface:", "eth0 (02:00:00:00:00:02), host side lxc7"],
        ["netns:", "/run/netns/web"],
    ]
    assert cluster.messages("node.node1.endpoint-get") == [EndpointReference(id=EndpointId(7))]


def test_endpoint_name_without_namespace_uses_default_namespace(cluster: FakeCluster) -> None:
    cluster.tables = TABLES
    cluster.answers["node.node1.endpoint-get"] = msgspec.structs.replace(LOCAL, state=EndpointState.DISCONNECTING)
    run = cluster.run("endpoint", "get", "probe", "-o", "json")
    assert run.json["state"] == "disconnecting"
    assert cluster.messages("node.node1.endpoint-get") == [EndpointReference(id=EndpointId(8))]


@pytest.mark.parametrize("name", ["web", "shop/cart", "node2/7", "node9/1", ""])
@pytest.mark.parametrize("verb", [("get",), ("delete",), ("relabel", "-l", "a=b"), ("audit",)])
def test_unknown_endpoint_is_named_in_error(cluster: FakeCluster, verb: tuple[str, ...], name: str) -> None:
    cluster.tables = TABLES
    run = cluster.run("endpoint", *verb, name, *(("on",) if verb == ("audit",) else ()))
    advice = "did you mean shop/web?" if name == "web" else "'cilia endpoint list' shows all"
    assert run.code == 2
    assert run.err.endswith(f"{name}'; {advice}\n")
    assert cluster.requests == []


@pytest.mark.parametrize("verb", [("get",), ("delete",), ("relabel", "-l", "a=b")])
def test_endpoint_name_on_two_nodes_is_rejected_as_ambiguous(cluster: FakeCluster, verb: tuple[str, ...]) -> None:
    twin = msgspec.structs.replace(ENDPOINTS[EndpointKey(NODE1, EndpointId(7))], node=NODE2)
    cluster.tables["endpoints"] = ENDPOINTS | {EndpointKey(NODE2, twin.id): twin}
    run = cluster.run("endpoint", *verb, "shop/web")
    assert (run.code, cluster.requests) == (2, [])
    assert "node1/7, node2/7" in run.err


@pytest.mark.parametrize(("given", "namespace", "name"), [("lab/probe", "lab", "probe"), ("probe", "default", "probe")])
def test_endpoint_create_attaches_netns_as_endpoint_with_given_labels(
    cluster: FakeCluster, given: str, namespace: str, name: str
) -> None:
    cluster.answers["node.node2.endpoint-create"] = LOCAL
    words = ("endpoint", "create", "--node", "node2", given, "--netns", "/run/netns/web")
    run = cluster.run(*words, "-l", "app=web", "--label", "a=b,c=d", "--namespace-label", "team=x", *FIXED)
    assert run.json["id"] == 7
    (request,) = cluster.messages("node.node2.endpoint-create")
    assert (request.namespace, request.name, request.netns) == (namespace, name, "/run/netns/web")
    assert (request.labels, request.namespace_labels) == ({"app": "web", "a": "b", "c": "d"}, {"team": "x"})
    assert request.addresses == ("10.244.1.9", "fd00::9")


def test_endpoint_create_finds_netns_by_pid(cluster: FakeCluster) -> None:
    cluster.answers["node.node2.endpoint-create"] = LOCAL
    assert cluster.run("endpoint", "create", "--node", "node2", "web", "--pid", "42").code == 0
    (request,) = cluster.messages("node.node2.endpoint-create")
    assert request.netns == "/proc/42/ns/net"
    both = ("--pid", "42", "--netns", "/run/netns/web")
    assert "not allowed with" in cluster.run("endpoint", "create", "--node", "node2", "web", *both).err


def test_endpoint_label_and_audit_mode_changes_are_sent_to_its_node(cluster: FakeCluster) -> None:
    cluster.tables = TABLES
    cluster.answers |= {f"node.node2.endpoint-{call}": LOCAL for call in ("label", "audit")}
    assert cluster.run("endpoint", "relabel", "shop/db", "-l", "app=web").code == 0
    assert cluster.run("endpoint", "audit", "shop/db", "on").code == 0
    assert cluster.run("endpoint", "audit", "shop/db", "off").code == 0
    (relabel,) = cluster.messages("node.node2.endpoint-label")
    assert (relabel.endpoint, relabel.labels) == (EndpointReference(id=EndpointId(1)), {"app": "web"})
    assert [request.audit for request in cluster.messages("node.node2.endpoint-audit")] == [True, False]


def test_endpoint_delete_is_sent_to_node_of_endpoint(cluster: FakeCluster) -> None:
    cluster.tables = TABLES
    cluster.answers["node.node2.endpoint-delete"] = Empty()
    run = cluster.run("endpoint", "delete", "shop/db")
    assert (run.code, run.out, run.err) == (0, "", "endpoint shop/db deleted\n")
    assert cluster.messages("node.node2.endpoint-delete") == [EndpointReference(id=EndpointId(1))]


MAPS = MapList(
    (
        MapSummary("cilia_ipcache", "lpm_trie", 24, 12, 17, 512_000, 4_200_000),
        MapSummary("cilia_ct", "lru_hash", 40, 56, 65_536, 131_072, 17_000_000),
    )
)


def test_map_list_shows_bpf_maps_of_node(cluster: FakeCluster) -> None:
    cluster.answers["node.node1.map-list"] = MAPS
    assert cluster.run("map", "list", "--node", "node1").table == [
        ["MAP", "KIND", "ENTRIES", "MAX", "FULL", "MEMORY"],
        ["cilia_ipcache", "lpm_trie", "17", "512000", "0.0%", "4.2 MB"],
        ["cilia_ct", "lru_hash", "65536", "131072", "50.0%", "17.0 MB"],
    ]
    assert cluster.run("map", "list", "--node", "node1", "-o", "json").json[0]["entries"] == 17


def test_map_get_shows_key_and_value_fields_of_each_entry(cluster: FakeCluster) -> None:
    entry: tuple[dict[str, int | str], dict[str, int | str]] = (
        {"prefix": "10.0.0.0/8", "cluster": 0},
        {"identity": 16_777_217, "tunnel": "0.0.0.0"},
    )
    cluster.answers["node.node1.map-get"] = MapContents("cilia_ipcache", (entry,), truncated=True)
    run = cluster.run("map", "get", "--node", "node1", "cilia_ipcache", "--limit", "1")
    assert run.table == [
        ["PREFIX", "CLUSTER", "IDENTITY", "TUNNEL"],
        ["10.0.0.0/8", "0", "16777217", "0.0.0.0"],
    ]
    assert run.err == "showing only the first 1 entries; raise --limit to see more\n"
    assert cluster.messages("node.node1.map-get") == [MapQuery("cilia_ipcache", 1)]
    (shown,) = cluster.run("map", "get", "--node", "node1", "cilia_ipcache", "-o", "json").json
    assert (shown["key"], shown["value"]) == entry


def test_map_get_prints_notice_for_empty_bpf_map(cluster: FakeCluster) -> None:
    cluster.answers["node.node1.map-get"] = MapContents("cilia_nat", ())
    run = cluster.run("map", "get", "--node", "node1", "cilia_nat")
    assert (run.code, run.out, run.err) == (0, "", "cilia_nat is empty\n")


TALKING = [
    ("node", "list"),
    ("endpoint", "list"),
    ("identity", "list"),
    ("identity", "get", "300"),
    ("ip", "list"),
    ("map", "list", "--node", "node1"),
    ("map", "get", "--node", "node1", "cilia_ct"),
    ("endpoint", "get", "shop/web"),
    ("endpoint", "delete", "shop/web"),
    ("endpoint", "audit", "shop/web", "on"),
    ("endpoint", "relabel", "shop/web", "-l", "a=b"),
    ("endpoint", "create", "--node", "node1", "web", "--netns", "/run/netns/web"),
    ("flows",),
    ("policy", "list"),
    ("policy", "get", "shop/db"),
    ("policy", "get", "--endpoint", "shop/web"),
    ("policy", "apply", "-f", "-"),
    ("policy", "delete", "shop/db"),
    ("policy", "wait"),
    ("policy", "mode"),
    ("policy", "mode", "always"),
    ("policy", "audit", "on"),
    ("policy", "history"),
    ("policy", "rollback", "41"),
    ("policy", "blame", "a", "b", "80/TCP"),
    ("policy", "explain", "--from", "a", "--to", "b", "--port", "80/TCP"),
    ("policy", "shadow"),
    ("policy", "promote", "shop/web"),
    ("policy", "unused"),
    ("policy", "generate", "--from-flows"),
    ("policy", "diff", "--delete", "shop/db"),
]


@pytest.mark.parametrize("output", ["table", "json"])
@pytest.mark.parametrize("words", TALKING, ids=" ".join)
def test_cli_exits_3_with_one_line_error_when_cluster_does_not_respond(
    cluster: FakeCluster, words: tuple[str, ...], output: str
) -> None:
    cluster.tables = dict.fromkeys(("nodes", "endpoints", "identities", "policies"), UNAVAILABLE)
    run = cluster.run(*words, *(("-o", output) if words[1:2] != ("delete",) or words[0] == "policy" else ()), text=TEXT)
    assert (run.code, run.out) == (3, "")
    assert run.err.splitlines()[-1].startswith("cilia: ")
    assert " is unavailable: " in run.err
    assert cluster.sessions == 1


ASKING = {
    "node.node1.endpoint-get": ("endpoint", "get", "shop/web"),
    "node.node1.endpoint-create": ("endpoint", "create", "--node", "node1", "web", "--netns", "/run/netns/web"),
    "node.node1.endpoint-delete": ("endpoint", "delete", "shop/web"),
    "node.node1.map-get": ("map", "get", "--node", "node1", "cilia_nothing"),
    "node.node1.policy-get": ("policy", "get", "--endpoint", "shop/web"),
    "request.policy.apply": ("policy", "apply", "-f", "-"),
    "request.policy.explain": ("policy", "explain", "--from", "a", "--to", "b", "--port", "80/TCP"),
    "request.policy.history": ("policy", "history"),
    "request.policy.rollback": ("policy", "rollback", "41"),
    "request.policy.wait": ("policy", "wait"),
    "request.recorder.flows": ("flows",),
}


@pytest.mark.parametrize("subject", ASKING)
def test_cli_exits_2_naming_field_and_value_of_rejected_input(cluster: FakeCluster, subject: str) -> None:
    cluster.tables = TABLES
    cluster.answers = {"request.policy.history": PolicyHistory((), Revision(0)), subject: REFUSED}
    run = cluster.run(*ASKING[subject], text=TEXT)
    assert (run.code, run.out) == (2, "")
    assert run.err.splitlines()[-1] == "cilia: it makes no sense (text: 'odd')"


@pytest.mark.parametrize("subject", [subject for subject in ASKING if "endpoint" in subject or "map" in subject])
def test_cli_timeout_is_longer_for_agent_requests_than_for_cluster_state_reads(
    cluster: FakeCluster, subject: str
) -> None:
    cluster.tables = TABLES
    cluster.run(*ASKING[subject])
    assert [(request.subject, request.timeout) for request in cluster.requests] == [(subject, 15.0)]


def test_node_drain_reports_remaining_pods_and_bgp_routes(cluster: FakeCluster) -> None:
    cluster.tables = TABLES
    cluster.answers["request.ipam.drain"] = Revised(Revision(9))
    assert "it still has 2 pods" in cluster.run("node", "drain", "node1").err
    assert "accepts new pods" in cluster.run("node", "undrain", "node1").err
    drain, peers, undrain = cluster.requests
    assert (drain.message, undrain.message) == (DrainNode(NODE1), DrainNode(NODE1, draining=False))
    cluster.answers[peers.subject] = BgpPeers((BgpPeer(NODE1, "main", "tor", "", 1, 2, "established", advertised=1),))
    assert "still advertises BGP routes" in cluster.run("node", "drain", "node1").err


def test_ipam_show_lists_pool_usage_and_exhaustion_forecast(cluster: FakeCluster) -> None:
    cluster.tables = TABLES
    pool = Pool("10.244.0.0/24", 26, excluded=("10.244.0.9/32",))
    usages = (PoolUsage("default", pool, 4, 2, 7200.0), PoolUsage("full", Pool("10.9.0.0/26", 26), 1, 1, 0.0))
    cluster.answers["request.ipam.usage"] = PoolUsages(usages)
    assert cluster.run("ipam", "show").table[1:] == [
        ["default", "10.244.0.0/24", "2/4 of /26", "2", "in 2h", "-", "10.244.0.9/32"],
        ["full", "10.9.0.0/26", "1/1 of /26", "0", "now", "-", "-"],
    ]
    assert [each["addresses"] for each in cluster.run("ipam", "show", "-o", "json").json] == [2, 0]


def test_ipam_check_fails_on_duplicate_address(cluster: FakeCluster) -> None:
    pools = {"default": Pool("10.244.0.0/16", 26), "six": Pool("fd00:10::/48", 64)}
    cluster.tables = TABLES | {"pools": pools}
    run = cluster.run("ipam", "check")
    assert (run.code, run.out) == (0, "")
    cluster.tables = TABLES | {"pools": {"six": pools["six"]}}
    run = cluster.run("ipam", "check", "-o", "json")
    assert run.code == 1
    assert [each["subject"] for each in run.json] == ["10.244.0.0/26", "10.244.0.64/26"]
