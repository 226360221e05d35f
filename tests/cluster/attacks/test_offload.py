"""Tests that a pod cannot bypass policy through checksum or segmentation offload."""

import asyncio
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from scapy.layers.inet import IP, TCP, UDP
from scapy.packet import Raw

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.underlay import Offload, set_offload
from cilia.runtime.net.netns import inside
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.traffic.raw_frames import sending_frames

pytestmark = pytest.mark.cluster

ALLOWED, DENIED = 443, 9999
SOL_PACKET, PACKET_VNET_HDR, NEEDS_CHECKSUM = 263, 15, 1
ETHERNET, IPV4 = 14, 20
ETH_P_IP, GSO_TCPV4 = 0x0800, 1
LONG = 3000
"""Bytes that a machine leaves to its host to cut."""
DESTINATION_PORT, CHECKSUM = 2, 6
"""Offsets in a UDP header."""
ONE_PORT = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: one-port, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: attacker}}
  egress: [{toPorts: [{ports: [{port: "443", protocol: UDP}]}]}]
"""
CLUSTER_CONFIG = Configuration(nodes=2)


@contextmanager
def without_checksum_offload(network: str, device: str) -> Iterator[None]:
    """Have a device of a namespace send packets with their checksums made, as one does that can't
    look into tunnels.
    """
    with inside(netns_path(network)):
        set_offload(device, Offload.TX_CHECKSUM, is_on=False)
    try:
        yield
    finally:
        with inside(netns_path(network)):
            set_offload(device, Offload.TX_CHECKSUM, is_on=True)


def virtio_header(start: int, field: int) -> bytes:
    """Return what asks for a checksum from ``start`` of the frame on, ``field`` bytes behind it."""
    return struct.pack("=BBHHHH", NEEDS_CHECKSUM, 0, 0, 0, start, field)


def internet_sum(data: bytes) -> int:
    total: int = sum(struct.unpack(f">{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return total


def whose_checksum_is(port: int, source: str, destination: str) -> bytes:
    """Return a datagram to the allowed port whose sum, from the UDP header on, is ``port``."""
    data = bytes(UDP(sport=40000, dport=ALLOWED, len=16, chksum=0)) + b"hidden"
    missing = (0xFFFF - port - internet_sum(data)) % 0xFFFF
    data += missing.to_bytes(2, "big")
    assert internet_sum(data) ^ 0xFFFF == port
    return bytes(IP(src=source, dst=destination, proto=17) / Raw(data))


async def test_checksum_offload_cannot_rewrite_port_after_policy_check(
    cluster: LocalCluster, policies: Policies
) -> None:
    attacker = cluster.pod("node1", "shop", "attacker", {"app": "attacker"})
    server = cluster.pod("node2", "shop", "server", {"app": "server"})
    policies.apply(ONE_PORT)
    allowed, denied = (server.listen(port, socket.SOCK_DGRAM) for port in (ALLOWED, DENIED))
    forged = whose_checksum_is(DENIED, attacker.ipv4, server.ipv4)
    honest = bytes(IP(src=attacker.ipv4, dst=server.ipv4) / UDP(sport=40000, dport=ALLOWED) / Raw(b"honest"))
    l4 = ETHERNET + IPV4
    with (
        without_checksum_offload(cluster.layout.namespace("node1"), "eth0"),
        sending_frames(attacker, (SOL_PACKET, PACKET_VNET_HDR, 1)) as sender,
    ):
        sender.send([forged], virtio_header(l4, DESTINATION_PORT))
        sender.send([honest], bytes(10))
        await wait_readable(allowed)
        assert (drained(allowed), drained(denied)) == ([b"honest"], [])
        sender.send([pseudo_summed(attacker.ipv4, server.ipv4)], virtio_header(l4, CHECKSUM))
        await wait_readable(allowed)
        assert drained(allowed) == [b"offloaded!"]


async def test_large_gso_segments_from_virtual_machine_are_delivered(cluster: LocalCluster) -> None:
    machine = cluster.pod("node1", "shop", "machine", {"app": "machine"})
    for node in ("node1", "node2"):
        server = cluster.pod(node, "shop", f"server-{node}", {"app": "server"})
        with inside(netns_path(server.network)):
            tap = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_IP))
        with tap, sending_frames(machine, (SOL_PACKET, PACKET_VNET_HDR, 1)) as sender:
            tap.setblocking(False)
            segment = TCP(sport=40000, dport=ALLOWED, flags="A", seq=1, ack=1, chksum=0) / Raw(bytes(LONG))
            header = struct.pack("=BBHHHH", NEEDS_CHECKSUM, GSO_TCPV4, 54, LONG // 3, ETHERNET + IPV4, 16)
            sender.send([bytes(IP(src=machine.ipv4, dst=server.ipv4) / segment)], header)
            arrived = 0
            while arrived < LONG:
                await wait_readable(tap)
                arrived += sum(len(packet) - IPV4 - 20 for packet in drained(tap))
            assert arrived == LONG


def pseudo_summed(source: str, destination: str) -> bytes:
    """Return a datagram whose checksum is left to the device: the pseudo-header's is there."""
    payload = b"offloaded!"
    pseudo = socket.inet_aton(source) + socket.inet_aton(destination) + struct.pack(">HH", 17, 8 + len(payload))
    header = UDP(sport=40000, dport=ALLOWED, len=8 + len(payload), chksum=internet_sum(pseudo))
    return bytes(IP(src=source, dst=destination, proto=17) / Raw(bytes(header) + payload))


def drained(opened: socket.socket) -> list[bytes]:
    """Return the datagrams that have arrived."""
    found = []
    while True:
        try:
            found.append(opened.recv(65_536))
        except BlockingIOError:
            return found


async def wait_readable(opened: socket.socket) -> None:
    """Wait until a socket has something to read."""
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(opened, ready.set)
    try:
        await asyncio.wait_for(ready.wait(), 20)
    finally:
        loop.remove_reader(opened)
