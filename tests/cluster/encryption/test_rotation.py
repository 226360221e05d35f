"""Key rotation loses no packet, and waits for nodes that cannot follow."""

from contextlib import ExitStack

import pytest

from cilia.contracts.encryption import DEFAULT_PORT, Rotation
from laboratory.encryption import encrypt, run_encrypt
from laboratory.partitions import partition
from laboratory.pool import in_both_modes
from laboratory.wait import block_until
from tests.cluster.encryption import CLUSTER_CONFIG
from tests.cluster.encryption.nodes import (
    NODES,
    are_peers,
    device_of,
    devices_of,
    frozen,
    public_keys,
    status_of,
    stopped,
    stragglers_of,
    wait_until_settled,
)
from tests.cluster.encryption.traffic import lossless_traffic, lossy_traffic, no_clear_text, pods_on

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
CLUSTER_CONFIGS = in_both_modes(CLUSTER_CONFIG)


def test_twenty_wireguard_key_rotations_lose_no_packet(encrypted):
    used = public_keys(encrypted)
    with no_clear_text(encrypted), lossless_traffic(encrypted, *pods_on(encrypted, *NODES)) as traffic:
        for _ in range(20):
            encrypt(encrypted, "rotate")
            used |= public_keys(encrypted)
            traffic.assert_encrypted(encrypted, *NODES)
    assert len(used) == 21 * len(NODES)
    assert are_peers(encrypted)


def test_key_rotation_waits_for_frozen_agent_and_survives_ipam_restart(encrypted):
    old = public_keys(encrypted)
    (new_port,) = {DEFAULT_PORT, DEFAULT_PORT + 1} - {device_of(encrypted, "node1").port}
    with no_clear_text(encrypted), lossless_traffic(encrypted, *pods_on(encrypted, *NODES)) as traffic:
        with ExitStack() as stack:
            with partition(encrypted, "node1", "node2", only=f"udp dport {new_port}"):  # holds the rotation
                encrypt(encrypted, "rotate", "--no-wait")
                block_until(
                    lambda: status_of(encrypted)["plan"]["step"]["key_step"] % len(Rotation) == Rotation.HANDSHAKES
                )
                block_until(lambda: "node3" not in stragglers_of(encrypted))
                stack.enter_context(frozen(encrypted, "agent/node3"))
            block_until(lambda: stragglers_of(encrypted).keys() == {"node3"})
            run = run_encrypt(encrypted, "rotate", "--timeout", "1")
            assert (run.returncode, "node3" in run.stderr) == (3, True), run.stderr
            encrypted.restart("service/ipam-1")
            traffic.assert_encrypted(encrypted, *NODES)
            assert [len(devices_of(encrypted, node)) for node in NODES] == [2, 2, 2]
        wait_until_settled(encrypted)
    assert are_peers(encrypted)
    assert not old & public_keys(encrypted)


@pytest.mark.parametrize("rotations", [1, 2])
def test_node_skipped_in_wireguard_key_rotation_catches_up_with_new_key(encrypted, rotations):
    """After two rotations, the cluster uses the device that the skipped node still has."""
    old = public_keys(encrypted)
    with no_clear_text(encrypted), lossy_traffic(pods_on(encrypted, "node3", "node1", app="late")) as late:
        with lossless_traffic(encrypted, *pods_on(encrypted, "node1", "node2")), stopped(encrypted, "agent/node3"):
            for _ in range(rotations):
                encrypt(encrypted, "rotate", "--no-wait")
                encrypt(encrypted, "skip", "node3")
            late.assert_blocked()
        block_until(lambda: are_peers(encrypted))
        late.assert_encrypted(encrypted, "node3")
    assert not old & public_keys(encrypted)
