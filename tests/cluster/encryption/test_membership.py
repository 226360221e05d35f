"""Nodes join, reboot and are deleted, and no pod traffic is ever in clear text."""

from contextlib import ExitStack

import pytest

from laboratory.encryption import device_counters
from laboratory.pool import in_both_modes
from laboratory.wait import block_until
from tests.cluster.encryption import CLUSTER_CONFIG
from tests.cluster.encryption.nodes import (
    NODES,
    are_peers,
    device_of,
    devices_of,
    frozen,
    mtu_of,
    public_keys,
    reboot,
    stopped,
)
from tests.cluster.encryption.traffic import lossless_traffic, lossy_traffic, no_clear_text, pods_on
from tests.cluster.test_faults import count_drops
from tests.cluster.test_node_life import leave

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
CLUSTER_CONFIGS = in_both_modes(CLUSTER_CONFIG)


def test_encrypting_node_drops_packets_to_unknown_node_with_drop_reason(encrypted):
    leave(encrypted, "node3")
    assert not devices_of(encrypted, "node3")
    reboot(encrypted, "node1")  # otherwise it drops the packets because node3's block is closed
    (client,) = pods_on(encrypted, "node1")
    block_until(lambda: len(device_of(encrypted, "node1").peers) == 1)
    before = count_drops(encrypted, "node1")
    with no_clear_text(encrypted), ExitStack() as stack:
        with stopped(encrypted, "agent/node1"):
            encrypted.start("agent/node3")
            (server,) = pods_on(encrypted, "node3")
            traffic = stack.enter_context(lossy_traffic((client, server), (server, client)))
            traffic.assert_blocked()
            sent = sum(stream.sent - 1 for stream in traffic.streams if stream.client is client)
        traffic.assert_encrypted(encrypted, "node1", "node3")
    drops = count_drops(encrypted, "node1") - before
    assert drops["node1 UNENCRYPTED"] >= sent, drops


def test_a_joining_node_encrypts_from_its_first_packet(encrypted):
    leave(encrypted, "node3")
    with no_clear_text(encrypted), lossless_traffic(encrypted, *pods_on(encrypted, "node1", "node2")):
        encrypted.start("agent/node3")
        pods = pods_on(encrypted, "node3", "node1", app="new")
        with lossless_traffic(encrypted, *pods):
            assert mtu_of(pods[0]) == 1390
    block_until(lambda: are_peers(encrypted))


def test_rebooted_nodes_new_wireguard_key_replaces_old_key_on_every_peer(encrypted):
    client, former = pods_on(encrypted, "node1", "node3", app="former")
    before = public_keys(encrypted)
    with no_clear_text(encrypted), lossless_traffic(encrypted, *pods_on(encrypted, "node1", "node2")):
        with lossy_traffic((client, former)) as traffic:
            traffic.assert_encrypted(encrypted, "node3")
            reboot(encrypted, "node3")
        with lossless_traffic(encrypted, *pods_on(encrypted, "node3", "node1", "node2", app="new")):
            assert are_peers(encrypted)
    assert public_keys(encrypted) - before == {device_of(encrypted, "node3").public_key}


def test_deleted_node_has_wireguard_key_revoked_and_rejoins_with_new_key(encrypted, policies):
    near, far = pods_on(encrypted, "node1", "node3")
    revoked = device_of(encrypted, "node3").public_key
    with no_clear_text(encrypted), lossy_traffic((near, far), (far, near)) as traffic:
        traffic.assert_encrypted(encrypted, "node1", "node3")
        with frozen(encrypted, "agent/node3"):
            run = policies.cilia("node", "delete", "node3", "--force")
            assert run.returncode == 0, run.stderr
            block_until(lambda: all(revoked not in device_of(encrypted, node).peers for node in NODES))
            traffic.assert_blocked()
            (before,) = device_counters(encrypted, "node1").values()
            traffic.assert_blocked()
            (after,) = device_counters(encrypted, "node1").values()
            assert after.received == before.received
        block_until(lambda: are_peers(encrypted))
        traffic.assert_encrypted(encrypted, "node1", "node3")
    assert revoked not in public_keys(encrypted)
