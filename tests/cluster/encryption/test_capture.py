"""Tests that the encryption tests' helpers detect cleartext, fragments and lost packets."""

import pytest

from cilia.cli.localcluster.namespaces import ip
from laboratory.pool import in_both_modes
from laboratory.traffic.attempts import reaches_udp
from laboratory.traffic.capture import capture
from laboratory.traffic.echo_servers import echoing
from tests.cluster.encryption import CLUSTER_CONFIG
from tests.cluster.encryption.traffic import PORT, lossy_traffic, marked_traffic, pods_on

pytestmark = pytest.mark.cluster
CLUSTER_CONFIGS = in_both_modes(CLUSTER_CONFIG)


def test_packet_capture_detects_all_cleartext_without_encryption(unencrypted):
    with (
        capture(unencrypted) as wire,
        marked_traffic(pods_on(unencrypted, "node1", "node2")) as traffic,
        pytest.raises(AssertionError, match="WireGuard on node1: 0 sent"),
    ):
        traffic.assert_encrypted(unencrypted, "node1")
    assert (traffic.losses(), wire.fragments, wire.wireguard_packets) == ([], [], 0)
    assert len(wire.pod_packets) >= len(wire.marked) >= 2 * sum(stream.sent for stream in traffic.streams) > 0


async def test_packet_capture_detects_ipv4_and_ipv6_fragments(unencrypted):
    client, server = unencrypted.host("node1"), unencrypted.host("node2")
    with capture(unencrypted) as wire:
        async with echoing([server], udp=[PORT]):
            for address in server.addresses:
                assert await reaches_udp(client, address, PORT, size=2000, seconds=10)
    assert [each.source.version for each in wire.fragments] == [4] * 4 + [6] * 4


def test_packet_loss_check_counts_datagrams_lost_while_node_is_disconnected(unencrypted):
    hub = f"-n {unencrypted.layout.hub}"
    with lossy_traffic(pods_on(unencrypted, "node1", "node2")) as traffic:
        traffic.wait_for_echoes()
        ip(hub, ["link set to-node2 nomaster"])
        traffic.wait_for_attempts(10)
        ip(hub, ["link set to-node2 master br0"])
        traffic.wait_for_echoes()
    assert len(traffic.losses()) == 2
