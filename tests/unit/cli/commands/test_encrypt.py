"""``cilia encrypt``: the status, changes, and waiting for them."""

import json
import time
from itertools import pairwise

import pytest
from msgspec.structs import replace

from cilia.client.encryption import describe_plan
from cilia.contracts.encryption import (
    ChangeEncryption,
    DeviceState,
    EncryptionStatus,
    NodeEncryption,
    Phase,
    Plan,
    Step,
    Straggler,
)
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.tables import PolicyObject, WireguardKey
from cilia.model.policy.language.enforcement import AUDIT
from cilia.runtime.errors import Refused
from tests.unit.cli.commands.fake_cluster import REFUSED, UNAVAILABLE
from tests.unit.cli.commands.samples import NODE1, NODES, status

STATUS, CHANGE = "request.ipam.encryption-status", "request.ipam.encryption-change"
STRICT = Step(Phase.STRICT)
KEY = "A" * 43 + "="
NODE = NodeEncryption(1, STRICT, "", "kernel", (DeviceState("cilia_wg0", KEY, 51871, 1, 3, 4, 1500, 2500),))


def settled(step, **fields):
    return EncryptionStatus(Plan(1, step, step, step, **fields), 2)


OFF, ON = settled(Step()), settled(STRICT)
STUCK = EncryptionStatus(Plan(2, Step(Phase.KEYS), Step(), STRICT), 2, 1, (Straggler("node2", "no WireGuard"),))


@pytest.fixture
def encrypted(cluster):
    cluster.tables["nodes"] = NODES
    cluster.answers |= {f"node.{node}.status": status(node, encryption=NODE) for node in NODES}
    cluster.answers |= {STATUS: ON, CHANGE: STUCK.plan}
    return cluster


@pytest.mark.parametrize("noun", ["encrypt", "encryption"])
def test_encrypt_status_shows_key_age_devices_and_warnings(encrypted, noun):
    aged = settled(STRICT, keys_ns=time.time_ns() - 80 * 3600 * 10**9)
    encrypted.answers |= {STATUS: replace(aged, warnings=("west does not encrypt",)), "node.node2.status": None}
    run = encrypted.run(noun, "status")
    assert run.table[:2] == [["Encryption: on for pod traffic"], ["Key age:", "3d"]]
    assert run.table[-2] == ["node1", "strict", "kernel", "1", "1.5 kB", "2.5 kB", KEY, "cilia_wg0", "51871"]
    assert run.table[-1][:2] == ["node2", "unknown"]
    assert "node2 is unavailable" in run.err
    assert "warning: west does not encrypt" in run.err
    (agent,) = encrypted.run(noun, "status", "node1", "-o", "json").json["agents"]
    assert agent["devices"][0]["received_packets"] == 4
    assert encrypted.run(noun, "status", "node9").code == 2


def test_encrypt_status_is_one_line_without_encryption(encrypted):
    encrypted.answers |= {STATUS: OFF, **{f"node.{node}.status": status(node) for node in NODES}}
    assert encrypted.run("encrypt", "status").out == "Encryption: off\n"


def test_encrypt_status_queries_only_30_of_5000_agents_preferring_lagging_ones(encrypted):
    encrypted.tables["nodes"] = NODES | {f"a{number}": NODES[NODE1] for number in range(4998)}
    encrypted.answers[STATUS] = STUCK
    run = encrypted.run("encrypt", "status")
    asked = [each.subject for each in encrypted.requests if each.subject.startswith("node.")]
    assert (len(asked), asked[0]) == (30, "node.node2.status")
    assert ["node2", "no WireGuard"] in run.table
    assert "showing 30 of 5,000 nodes" in run.err
    assert len(encrypted.run("encrypt", "status", "-o", "wide").table) > 5000


def test_every_encryption_state_transition_has_a_description():
    for lower, higher in pairwise(map(Step, Phase)):
        for step in (higher, lower):
            assert describe_plan(Plan(1, step, lower, higher)).startswith("enabling: ")
            assert describe_plan(Plan(1, step, higher, lower)).startswith("disabling: ")
    steps = [Step(Phase.STRICT, number) for number in range(6)]
    assert len({describe_plan(Plan(1, new, old, steps[-1])) for old, new in pairwise(steps)}) == 5


def test_encrypt_command_keeps_showing_progress_across_leader_failover(encrypted):
    peers = EncryptionStatus(Plan(3, Step(Phase.PEERS), Step(Phase.KEYS), STRICT))
    busy = Refused(Problem(ProblemCode.UNAVAILABLE, "etcd"))
    encrypted.answers[STATUS] = [None, OFF, *[STUCK] * 200, *[None] * 200, UNAVAILABLE, busy, peers, ON]
    run = encrypted.run("encrypt", "enable")
    assert (run.code, run.out) == (0, "encryption is on for pod traffic\n")
    assert run.err.splitlines() == [
        "enabling: nodes lower their pods' MTU and create keys",
        "  waiting for node2 (no WireGuard)",
        "waiting for the ipam component's leader",
        "enabling: nodes exchange public keys",
    ]
    assert encrypted.messages(CHANGE) == [ChangeEncryption(Phase.STRICT)]


def test_encrypt_rotate_stops_waiting_when_later_key_rotation_supersedes_it(encrypted):
    target = Step(Phase.STRICT, 5)
    encrypted.answers |= {STATUS: [ON, settled(Step(Phase.STRICT, 10))], CHANGE: replace(ON.plan, target=target)}
    assert encrypted.run("encrypt", "rotate", "-o", "json").json["step"]["key_step"] == 10
    assert encrypted.messages(CHANGE) == [ChangeEncryption(rotate=True)]


@pytest.mark.parametrize(
    ("later", "code", "texts"),
    [
        (replace(STUCK, waiting=7), 3, ("within 20 s", "node2 (no WireGuard) and 6 more.", "cilia encrypt skip")),
        (None, 3, ("the encryption change is stored",)),
        (OFF, 1, ("replaced this change",)),
    ],
)
def test_encrypt_command_fails_with_cause_when_change_does_not_finish(encrypted, later, code, texts):
    encrypted.answers[STATUS] = [OFF, later]
    run = encrypted.run("encrypt", "enable", "--timeout", "20s")
    assert (run.code, run.out, [text for text in texts if text not in run.err]) == (code, "", [])


def test_encrypt_enable_warns_if_it_turns_node_encryption_off(encrypted):
    encrypted.answers[STATUS] = settled(Step(Phase.NODES_STRICT))
    assert encrypted.run("encrypt", "enable", "--nodes", "--no-wait").err == ""
    assert "turns node-to-node encryption off" in encrypted.run("encrypt", "enable", "--no-wait").err
    assert [each.phase for each in encrypted.messages(CHANGE)] == [Phase.NODES_STRICT, Phase.STRICT]


def test_encrypt_enable_works_if_stored_encryption_state_is_unreadable(encrypted):
    encrypted.answers[STATUS] = [REFUSED, ON]
    assert encrypted.run("encrypt", "enable").out == "encryption is on for pod traffic\n"


def test_encrypt_skip_command_warns_that_skipped_nodes_lose_connectivity(encrypted):
    assert "lose connectivity until they apply" in encrypted.run("encrypt", "skip", "node2", "west/").err
    assert encrypted.messages(CHANGE) == [ChangeEncryption(skip=("node2", "west/"))]


@pytest.mark.parametrize("verb", ["status", "enable", "disable", "rotate"])
def test_encrypt_command_reports_missing_leader(cluster, verb):
    run = cluster.run("encrypt", verb)
    assert (run.code, "no leader" in run.err, cluster.messages(CHANGE)) == (3, True, [])


def policy(name, mode, **metadata):
    kind = "CiliumNetworkPolicy"
    spec = {"endpointSelector": {}, "ingress": [{"fromEndpoints": [{}], "authentication": {"mode": mode}}]}
    metadata |= {"name": name, "namespace": "shop"}
    document = {"apiVersion": "cilium.io/v2", "kind": kind, "metadata": metadata, "spec": spec}
    return {f"{kind}/shop/{name}": PolicyObject(kind, "shop", name, json.dumps(document))}


@pytest.mark.parametrize(
    ("policies", "code", "text"),
    [(policy("db", "required") | policy("web", "disabled"), 1, ": shop/db;"), (UNAVAILABLE, 3, "no answer")],
)
def test_encrypt_disable_needs_force_flag_if_policies_may_require_authentication(encrypted, policies, code, text):
    encrypted.tables["policies"], encrypted.answers[CHANGE] = policies, OFF.plan
    run = encrypted.run("encrypt", "disable")
    assert (run.code, text in run.err, "--force" in run.err, encrypted.messages(CHANGE)) == (code, True, True, [])
    run = encrypted.run("encrypt", "disable", "--force")
    assert (run.code, run.out, text in run.err) == (0, "encryption is off\n", True)


def test_encrypt_disable_ignores_policies_that_enforce_no_authentication(encrypted):
    audited = policy("db", "required", annotations={AUDIT: "true"})
    encrypted.tables["policies"], encrypted.answers[CHANGE] = audited | policy("required", "disabled"), OFF.plan
    assert encrypted.run("encrypt", "disable").code == 0


def test_node_get_json_shows_wireguard_public_keys_as_named_fields(cluster):
    cluster.tables["nodes"] = {NODE1: replace(NODES[NODE1], wireguard=(WireguardKey(0, KEY, 51871),))}
    assert cluster.run("node", "get", "node1", "-o", "json").json["wireguard"][0]["public_key"] == KEY


def test_encrypt_command_fails_before_its_timeout_only_if_probes_keep_failing(encrypted):
    blocked = replace(STUCK, stragglers=(Straggler("node2", "add this rule", True),))
    encrypted.answers[STATUS] = [OFF, *[blocked] * 100, STUCK, *[blocked] * 100, ON]
    assert encrypted.run("encrypt", "enable").code == 0
    encrypted.answers[STATUS] = [OFF, *[blocked] * 200, ON]
    run = encrypted.run("encrypt", "enable")
    assert (run.code, "node2: add this rule" in run.err, "skip" in run.err) == (3, True, False)
