"""Restarts of agents, and changes of pods and labels, leave WireGuard alone."""

import pytest

from laboratory.encryption import encrypt
from laboratory.pool import in_both_modes
from laboratory.wait import block_until
from tests.cluster.encryption import CLUSTER_CONFIG
from tests.cluster.encryption.nodes import NODES, are_peers, public_keys, reconfigured, stopped
from tests.cluster.encryption.traffic import lossless_traffic, no_clear_text, pods_on

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
CLUSTER_CONFIGS = in_both_modes(CLUSTER_CONFIG)


def test_repeated_agent_kills_keep_wireguard_keys_and_lose_no_packet(encrypted):
    before = public_keys(encrypted)
    with no_clear_text(encrypted), lossless_traffic(encrypted, *pods_on(encrypted, *NODES)) as traffic:
        for number in range(20):
            node = NODES[number % len(NODES)]
            encrypted.restart(f"agent/{node}")
            traffic.assert_encrypted(encrypted, node)
    assert public_keys(encrypted) == before


def test_agent_keeps_wireguard_peers_when_started_without_list_of_nodes(encrypted):
    before = public_keys(encrypted)
    with no_clear_text(encrypted), lossless_traffic(encrypted, *pods_on(encrypted, *NODES)) as traffic:
        with stopped(encrypted, "service/ipam-1"):
            encrypted.kill("agent/node1")
            encrypted.start("agent/node1", wait=False)
            for _ in range(10):
                traffic.wait_for_attempts(100)  # at least a second
                assert are_peers(encrypted)
        block_until(lambda: not any(encrypted.problems().values()))
    assert public_keys(encrypted) == before


@pytest.fixture
def device_writes(unencrypted, tmp_path):
    """Give node1 a wireguard-go that logs, and yield a function that lists the writes to it."""
    program, log = tmp_path / "wireguard-go", tmp_path / "log"
    program.write_text(f'#!/bin/sh\nLOG_LEVEL=verbose exec wireguard-go "$@" >>{log} 2>&1\n')
    program.chmod(0o700)
    with reconfigured(unencrypted, "node1", {"wireguard-go": str(program)}):
        encrypt(unencrypted, "enable")
        yield lambda: [line for line in log.read_text().splitlines() if "UAPI: " in line]
        encrypt(unencrypted, "disable")


def test_pod_and_label_changes_cause_no_wireguard_writes(cluster, policies, device_writes):
    with no_clear_text(cluster), lossless_traffic(cluster, *pods_on(cluster, "node1", "node2")):
        before = device_writes()
        assert any("allowedip" in line for line in before)
        for _ in range(2):  # 100 pods need a further address block
            for pod in [cluster.pod("node2", "shop", f"brief-{number}", {"app": "brief"}) for number in range(100)]:
                pod.delete()
                cluster.pods.remove(pod)
        with reconfigured(cluster, "node2", {"labels": "rack=moved"}):
            block_until(lambda: "moved" in policies.cilia("node", "get", "node2", "-o", "json").stdout)
    assert device_writes() == before
