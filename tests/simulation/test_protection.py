"""Tests that lost state and dead agents neither let a denied packet pass nor end encryption."""

import asyncio
from functools import partial

import pytest

from cilia.cli.commands.policy.watch import watch_directory
from cilia.contracts.recovery import APPLIED, DIRECTORY
from cilia.store.replica.barrier import Barrier
from laboratory.simulation import directory
from laboratory.simulation.cluster import SERVICES
from laboratory.simulation.world.history import parse
from laboratory.simulation.world.simulation import BEGIN_SECONDS, simulate
from services.identity import allocator

PODS = "0 pod node1 w1 a\n0 pod node2 w2 b\n2 steady"


def check(*lines):
    outcome = simulate(1, parse("\n".join((PODS, *lines))), nodes=2)
    assert not outcome.failure, "\n".join((outcome.failure, *outcome.trace.lines))


@pytest.mark.parametrize("fault", ["wipe", "wipe offline", "restore", "restore offline", "empty"])
def test_policy_from_watched_directory_stays_enforced_when_etcd_loses_it(fault):
    check("1 write f1 a<b", "3 backup", "4 write f1 a<c", "6 freeze watcher", f"7 {fault}", "14 thaw watcher")


def test_policies_of_new_watched_directory_never_count_as_applied_directly(monkeypatch):
    marked, mark = set(), Barrier.mark

    async def mark_slowly(self, history, step, name=""):
        marked.add(name)
        await asyncio.sleep(0.4 if name.startswith(DIRECTORY) else 0)
        await mark(self, history, step, name)

    async def watch_late(*arguments):
        await asyncio.sleep(BEGIN_SECONDS + 4)
        await watch_directory(*arguments)

    monkeypatch.setattr(Barrier, "mark", mark_slowly)
    monkeypatch.setattr(directory, "watch_directory", watch_late)
    check("3 write f1 a<b", "8 steady")
    assert any(name.startswith(DIRECTORY) for name in marked)
    assert APPLIED not in marked


@pytest.mark.parametrize("fault", ["wipe offline", "restore", "restore offline"])
def test_nodes_keep_encrypting_when_etcd_loses_encryption_setting(fault):
    check(
        "1 encrypt on",
        "4 encrypt off",
        "7 backup",
        "8 encrypt on",
        f"12 {fault}",
        "16 kill node1",
        "17 start node1",
        "20 within 20",
    )


@pytest.mark.parametrize("change", ["pod node2 w3 d", "relabel w2 d"])
@pytest.mark.parametrize(("routing", "rule"), [("", "a>cluster-d"), ("0 native", "a<all-d"), ("0 native", "a<b")])
def test_deny_policy_blocks_first_packet_of_new_pod_while_enforcing_agent_is_down(routing, rule, change):
    check(routing, f"1 apply p1 {rule}", "3 kill node1", f"4 {change}", "10 start node1")


LAGGING = {
    "the allow rule was replaced": ("1 apply p1 a<b", "4 apply p1 a<c", "5 relabel w2 d"),
    "no replica has seen the denial": (
        *("1 apply p1 a<cluster-d", "4 apply p1 a<c"),
        *("5 kill policy-1", "5 kill policy-2", "6 start policy-1", "10 pod node2 w4 d"),
    ),
    "the pod's agent died while relabelling": (
        *("1 apply p1 a<b", "4 relabel w2 d"),
        *("5 kill node2", "6 start node2", "11 relabel w2 d"),
    ),
}


@pytest.mark.parametrize("case", LAGGING)
def test_deny_rule_stays_enforced_on_node_with_frozen_agent(case):
    check("0 native", "0 pod node2 w3 d", "3 freeze node1", *LAGGING[case], "15 thaw node1")


DELETED = {
    "its pods still run": ("1 apply p1 a<all-b", "3 kill node2", "4 remove node2"),
    "the other agent restarts": (
        "1 apply p1 a<all-b",
        "3 kill node2",
        "3 kill node1",
        "4 remove node2",
        "5 start node1",
    ),
    "it rejoins at once": ("1 apply p1 a<cluster-b", "4 remove node2"),
    "it has missed a new pod": ("1 apply p1 a>cluster-d", "3 kill node1", "4 remove node1", "5 pod node2 w3 d"),
    "it has missed new labels": ("1 apply p1 a<b", "3 freeze node1", "4 remove node1", "5 relabel w2 d"),
    "it rejoins while etcd is refilled": (
        *("1 write f1 a<cluster-b", "3 kill node2", "4 remove node2"),
        *("6 freeze watcher", "7 wipe", "9 start node2"),
    ),
    "it rejoins while the agents are polled": (
        *("1 write f1 a<cluster-b", "3 kill node2", "4 remove node2"),
        *("6 freeze node1", "7 wipe offline", "8 start node2"),
    ),
    "a backup has it without its pod": (
        *("1 apply p1 a<cluster-d", "2 backup", "3 pod node2 w3 d"),
        *("4 kill node2", "5 remove node2", "7 restore offline"),
    ),
    "its agent restarts while rejoining": (
        *("1 apply p1 a<cluster-b", "3 kill node2", "4 remove node2", "6 kill identity-1", "6 kill identity-2"),
        *("7 start node2", "8 kill node2", "9 start node2"),
    ),
}


@pytest.mark.parametrize("case", DELETED)
def test_deny_rules_stay_enforced_for_deleted_node(case):
    check("0 native", *DELETED[case], "12 native")


@pytest.mark.parametrize("fault", ["restore", "restore offline"])
def test_pod_with_reused_identity_inherits_no_labels_from_etcd_backup(monkeypatch, fault):
    picked = []

    def lowest(numbers, taken, _random):
        picked.append(next(each for each in numbers if each not in taken))
        return picked[-1]

    module, config = SERVICES["identity"]
    monkeypatch.setitem(SERVICES, "identity", (module, partial(config, gc_seconds=1.0)))
    monkeypatch.setattr(allocator, "pick_free_identity", lowest)
    check(
        "1 apply p1 a<b", "1 apply p2 d<c", "3 backup", "4 gone w2", "10 pod node2 w3 d", f"12 {fault}", "20 within 20"
    )
    assert len(picked) > len(set(picked)), "no identity was reused"


def test_interrupted_pod_creation_does_not_delay_recovery_from_etcd_data_loss():
    check(
        *("2 backup", "3 freeze identity-1", "3 freeze identity-2", "3.1 pod node2 w3 d", "3.5 kill node2"),
        *("4 wipe offline", "5 start node2", "6 apply p1 a<b", "7 within 30"),
    )
