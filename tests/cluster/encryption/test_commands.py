"""What the commands report about a real cluster's encryption."""

import json
import re
import tarfile
from pathlib import Path

import pytest

from laboratory.command_line import cilia
from laboratory.encryption import COMMAND_SECONDS, device_counters, encrypt, run_encrypt, through_wireguard
from laboratory.wait import block_until
from tests.cluster.encryption import CLUSTER_CONFIG as CLUSTER_CONFIG
from tests.cluster.encryption.nodes import NODES, public_keys, stopped

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: vault, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: vault}}
  ingress: [{fromEndpoints: [{}], authentication: {mode: required}}]
"""


def run(cluster, *words):
    return cilia("--cluster", cluster.layout.name, *words, timeout_seconds=COMMAND_SECONDS)


def report(cluster):
    return json.loads(encrypt(cluster, "status", "-o", "json"))


def checks(cluster):
    found = json.loads(run(cluster, "status", "-o", "json").stdout)["checks"]
    return [(each["level"], each["detail"].partition(";")[0]) for each in found if each["part"] == "encryption"]


def test_status_and_encrypt_status_commands_show_current_encryption_state(unencrypted):
    assert run(unencrypted, "encryption", "status").stdout == "Encryption: off\n"
    assert checks(unencrypted) == [("ok", "off")]
    enabled = run_encrypt(unencrypted, "enable")
    assert (enabled.returncode, enabled.stdout) == (0, "encryption is on for pod traffic\n"), enabled.stderr
    assert checks(unencrypted) == [("ok", "on for pod traffic")]
    devices = [device for agent in report(unencrypted)["agents"] for device in agent["devices"]]
    assert {each["public_key"] for each in devices} == public_keys(unencrypted)
    assert [each["peers"] for each in devices] == [len(NODES) - 1] * len(NODES)


def test_documented_encryption_commands_succeed(unencrypted):
    page = (Path(__file__).parents[3] / "docs/guides/encryption.md").read_text()
    for line in re.findall(r"^cilia (.*)", page, re.MULTILINE):
        done = run(unencrypted, *line.split())
        assert done.returncode == 0, done.stdout + done.stderr
    assert checks(unencrypted) == [("ok", "on for pod traffic")]


def test_connectivity_test_verifies_encryption_by_flows_and_counters(encrypted):
    with through_wireguard(encrypted, *NODES, packets=20):
        done = run(encrypted, "connectivity", "test", "-o", "json")
    rows = json.loads(done.stdout)
    assert (done.returncode, [row for row in rows if row["problem"]]) == (0, []), done.stderr
    pairs = {(row["from_node"], row["to_node"]) for row in rows if row["step"] == "encryption"}
    assert pairs == {(one, other) for one in NODES for other in NODES if one != other}
    assert "no flow event" not in done.stderr
    (counters,) = device_counters(encrypted, "node1").values()
    assert report(encrypted)["agents"][0]["devices"][0]["sent_packets"] >= counters.sent


def test_key_rotation_stalled_by_stopped_agent_completes_once_node_is_skipped(encrypted):
    with stopped(encrypted, "agent/node3"):
        late = run_encrypt(encrypted, "rotate", "--timeout", "10")
        assert (late.returncode, "node3 (its agent" in late.stderr) == (3, True), late.stderr
        assert ("warning", "rotating keys: nodes create new keys") in checks(encrypted)
        skipped = run_encrypt(encrypted, "skip", "node3")
        assert (skipped.returncode, "lose connectivity" in skipped.stderr) == (0, True), skipped.stderr
    block_until(lambda: checks(encrypted) == [("ok", "on for pod traffic")], seconds=60)


def test_disabling_encryption_needs_force_flag_if_policy_requires_authentication(encrypted, policies):
    policies.apply(POLICY)
    refused = run_encrypt(encrypted, "disable")
    assert (refused.returncode, "shop/vault" in refused.stderr) == (1, True), refused.stderr
    assert report(encrypted)["plan"]["target"]["phase"] == "strict"
    assert encrypt(encrypted, "disable", "--force") == "encryption is off\n"


def test_sysdump_includes_encryption_state_and_wireguard_devices(encrypted, tmp_path):
    path = tmp_path / "dump.tar.gz"
    assert run(encrypted, "sysdump", "--node", "node1", "--file", str(path)).returncode == 0
    with tarfile.open(path) as archive:
        assert json.load(archive.extractfile("dump/encryption.json"))["plan"]["step"]["phase"] == "strict"
        (device,) = json.load(archive.extractfile("dump/nodes/node1/status.json"))["encryption"]["devices"]
    assert device["public_key"] in public_keys(encrypted)
