"""Tests the commands that change and show endpoints, their addresses and their BPF map entries."""

import pytest

from cilia.cli.localcluster.pod import Pod
from tests.cluster.commands.shell import Shell, isolate, pings

pytestmark = pytest.mark.cluster


def test_policy_still_selects_pod_after_label_is_added(cilia: Shell, web: Pod, db: Pod) -> None:
    cilia("apply -f - --wait", isolate("db"))
    for words, labels, enforcement in (
        ("-l tier=x,zone=a", "app=db,tier=x,zone=a", "ingress"),
        ("tier- zone=b", "app=db,zone=b", "ingress"),
        ("--replace -l tier=y", "tier=y", "none"),
    ):
        cilia(f"endpoint relabel shop/db {words}")
        assert cilia("endpoint list shop/db").table[1][-3:] == [enforcement, "off", labels]
        assert pings(web, db.ipv4) is (enforcement == "none")
    cilia("endpoint audit shop/db on")
    assert [each["audit"] for each in cilia("get ep -o json").json] == [True, False]


def test_endpoint_create_is_idempotent_and_rejects_conflicts(cilia: Shell, db: Pod) -> None:
    create = f"endpoint create shop/db --netns {db.endpoint.netns}"
    assert cilia(f"{create} --node node2 -l app=db -o json").json["ipv4"] == db.ipv4
    assert "labels" in cilia(f"{create} --node node2 -l app=other", code=1).err
    assert "already exists on node2" in cilia(f"{create} --node node1 -l app=db", code=1).err


def test_ip_lookup_command_shows_owner_of_every_address_kind(cilia: Shell, db: Pod) -> None:
    rows = cilia(f"ip get {db.ipv6} {db.endpoint.gateway} 172.31.0.11 10.244.255.7 192.0.2.7").table[1:]
    assert [row[2] for row in rows] == ["endpoint", "gateway", "node", "unassigned", "world"]
    assert [row[1] for row in rows[:3]] == ["shop/db", "node2", "node1"]


def test_bpf_map_commands_count_entries_and_decode_ids(cilia: Shell, web: Pod, db: Pod) -> None:
    rule = {"fromEndpoints": [{"matchLabels": {"app": "web"}}], "toPorts": [{"ports": [{"port": "80"}]}]}
    cilia("apply -f - --wait", isolate("db", ingress=[rule]))
    assert not pings(web, db.ipv4)
    assert pings(db, web.ipv4)
    maps = {each["name"]: each["entries"] for each in cilia("map list --node node2 -o json").json}
    counted = {name for name, entries in maps.items() if entries >= 0}
    rings = {"cilia_dns_events", "cilia_events", "cilia_move_events"}
    assert maps.keys() - counted == rings | {"cilia_ct4_index", "cilia_ct6_index"}
    for name in counted:
        cilia(f"map get --node node2 {name} -o json")
    cilia.until("map get --node node2 policy", f"{web.endpoint.identity} (shop", "TCP", "ingress", "shop/db")
    cilia.until("map get --node node2 metrics", "policy-denied")
