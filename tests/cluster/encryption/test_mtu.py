"""The largest packets of pods fit into the underlay, although WireGuard pads them."""

import socket

import pytest

from laboratory.pool import in_both_modes
from laboratory.traffic.capture import MARKER
from laboratory.wait import PATIENCE_SECONDS
from tests.cluster.encryption import CLUSTER_CONFIG
from tests.cluster.encryption.nodes import mtu_of, set_underlay_mtu, wait_for_devices
from tests.cluster.encryption.traffic import PORT, lossless_traffic, no_clear_text, pods_on
from tests.cluster.routing.peers import unfragmented

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
CLUSTER_CONFIGS = in_both_modes(CLUSTER_CONFIG)

IP_MTU, IPV6_MTU = 14, 24


@pytest.fixture
def pods(encrypted, underlay, mtu):
    set_underlay_mtu(encrypted, underlay)
    wait_for_devices(encrypted, mtu)
    yield pods_on(encrypted, "node1", "node2")
    set_underlay_mtu(encrypted, 1500)
    wait_for_devices(encrypted, 1390)


def payload(address, packet_bytes):
    return MARKER.ljust(packet_bytes - (48 if ":" in address else 28))


@pytest.mark.parametrize(("underlay", "mtu"), [(1500, 1390), (1480, 1358), (9000, 8878)])
def test_wireguard_carries_packets_unfragmented_up_to_pod_mtu_only(encrypted, pods, underlay, mtu):
    client, server = pods
    assert {*map(mtu_of, pods)} == {mtu}
    with no_clear_text(encrypted), lossless_traffic(encrypted, client, server):
        for address in server.addresses:
            with unfragmented(client, address, PORT) as opened:
                opened.settimeout(PATIENCE_SECONDS)
                for size in range(mtu - 32, mtu + 1):
                    opened.send(payload(address, size))
                    assert opened.recv(underlay) == payload(address, size)
                with pytest.raises(OSError, match="Message too long"):
                    opened.send(payload(address, mtu + 1))
                option = (socket.IPPROTO_IPV6, IPV6_MTU) if ":" in address else (socket.IPPROTO_IP, IP_MTU)
                assert opened.getsockopt(*option) == mtu


def test_datagram_fragmented_by_pod_causes_no_wireguard_packet_fragmentation(encrypted):
    client, server = pods_on(encrypted, "node1", "node2")
    with no_clear_text(encrypted), lossless_traffic(encrypted, client, server):
        for address in server.addresses:
            with client.open_socket(socket.SOCK_DGRAM, to=address) as opened:
                opened.settimeout(PATIENCE_SECONDS)
                opened.sendto(MARKER * 300, (address, PORT))
                assert opened.recv(9000) == MARKER * 300
