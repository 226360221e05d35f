"""Captures the traffic between test nodes, to find unencrypted packets and IP fragments.

A packet socket reads the frames on the bridge that connects each cluster's nodes. A thread inspects
them, so the capture continues while the test blocks.
"""

import socket
import struct
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_network
from threading import Event
from typing import Final, NamedTuple

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.contracts.encryption import DEFAULT_PORT
from cilia.kernel.reach.echo import SO_RCVBUFFORCE
from cilia.runtime.net.netns import inside

MARKER: Final = b"cilia-marked-payload"
VXLAN_PORT: Final = 8472
ICMP_ERRORS: Final = (3, 5, 11, 12)
BUFFER_BYTES: Final = 512 << 20
FRAME_BYTES: Final = 1 << 17
ETH_P_ALL, ETH_P_IP, ETH_P_IPV6 = 0x0003, 0x0800, 0x86DD
SOL_PACKET, PACKET_STATISTICS, PACKET_IGNORE_OUTGOING = 263, 6, 23


class Header(NamedTuple):
    """The outermost headers of a packet."""

    source: IPv4Address | IPv6Address
    destination: IPv4Address | IPv6Address
    protocol: int
    is_fragment: bool
    udp_port: int
    """Destination port; 0 if the packet has no UDP header."""
    error: str = ""
    """An ICMP error's type and code, and the headers that it quotes."""

    def __repr__(self) -> str:
        kind = f"UDP {self.udp_port}" if self.udp_port else self.error or f"protocol {self.protocol}"
        return f"{self.source} > {self.destination} {kind}{', a fragment' * self.is_fragment}"


@dataclass(slots=True)
class Capture:
    """Packets that the nodes sent. The results are complete after the block of :func:`capture`."""

    pools: Sequence[IPv4Network | IPv6Network]
    outside: Collection[str]
    marked: list[Header] = field(default_factory=list)
    """Packets that contain MARKER."""
    pod_packets: list[Header] = field(default_factory=list)
    """VXLAN packets, and packets to or from the address of a pod."""
    fragments: list[Header] = field(default_factory=list)
    wireguard_packets: int = 0
    everything: bytearray = field(default_factory=bytearray, repr=False)
    """With ``keeps_bytes``, all packets of the hub, including those of NATS and etcd."""

    def add(self, packet: bytes) -> None:
        """Classify an IP packet that a node sent."""
        header = _parse(packet)
        if self.outside and str(header.destination) in self.outside:
            return
        if MARKER in packet:
            self.marked.append(header)
        if header.udp_port == VXLAN_PORT or any(address in pool for address in header[:2] for pool in self.pools):
            self.pod_packets.append(header)
        if header.is_fragment:
            self.fragments.append(header)
        self.wireguard_packets += header.udp_port in (DEFAULT_PORT, DEFAULT_PORT + 1)

    def problems(self) -> list[str]:
        """Describe the packets that an encrypted cluster must not send."""
        kinds = {"marked packets": self.marked, "clear pod packets": self.pod_packets, "fragments": self.fragments}
        return [f"{len(found)} {kind}: {[*dict.fromkeys(found)][:5]}" for kind, found in kinds.items() if found]


@contextmanager
def capture(*clusters: LocalCluster, outside: Collection[str] = (), keeps_bytes: bool = False) -> Iterator[Capture]:
    """Capture the underlay during the block.

    Args:
        outside: Destinations that may receive clear text, such as the client of a NodePort.
        keeps_bytes: Fill :attr:`Capture.everything`.

    Raises:
        AssertionError: The capture missed packets.
    """
    pools = [pool.partition("=")[2].rpartition("/")[0] for each in clusters for pool in each.layout.pools]
    found, ended = Capture([*map(ip_network, pools)], outside), Event()
    with ExitStack() as stack:
        sockets = [stack.enter_context(_open_socket(each)) for each in clusters]
        reader = stack.enter_context(ThreadPoolExecutor(1))
        reading = reader.submit(_read, sockets, found, ended, keeps_bytes=keeps_bytes)
        try:
            yield found
        finally:
            ended.set()
        reading.result()
        for opened in sockets:
            _, missed = struct.unpack("II", opened.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
            assert not missed, f"the capture missed {missed} packets"


def _open_socket(cluster: LocalCluster) -> socket.socket:
    with inside(netns_path(cluster.layout.hub)):
        opened = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_ALL))
    opened.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
    return opened


def _read(sockets: Sequence[socket.socket], found: Capture, ended: Event, *, keeps_bytes: bool) -> None:
    """Read until ``ended`` is set and the sockets are empty."""
    for opened in sockets:
        opened.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, not keeps_bytes)
    is_last = False
    while not is_last:
        is_last = ended.wait(0.05)
        for opened in sockets:
            for packet, is_from_node in _drain(opened):
                if keeps_bytes:
                    found.everything += packet
                if is_from_node:
                    found.add(packet)


def _drain(opened: socket.socket) -> Iterator[tuple[bytes, bool]]:
    """Yield the IP packets that are waiting, and whether a node sent each."""
    while True:
        try:
            packet, (device, protocol, kind, *_) = opened.recvfrom(FRAME_BYTES, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return
        if protocol in (ETH_P_IP, ETH_P_IPV6):  # a device that was deleted meanwhile has no name
            yield packet, kind != socket.PACKET_OUTGOING and (not device or device.startswith("to-node"))


def _parse(packet: bytes) -> Header:
    if packet[0] >> 4 == 6:
        protocol = packet[6]
        port = int.from_bytes(packet[42:44]) if protocol == socket.IPPROTO_UDP else 0
        is_fragment = protocol == socket.IPPROTO_FRAGMENT
        return Header(IPv6Address(packet[8:24]), IPv6Address(packet[24:40]), protocol, is_fragment, port)
    protocol, start, fragment = packet[9], (packet[0] & 0xF) * 4, int.from_bytes(packet[6:8])
    has_udp = protocol == socket.IPPROTO_UDP and not fragment & 0x1FFF
    port = int.from_bytes(packet[start + 2 : start + 4]) if has_udp else 0
    is_error = protocol == socket.IPPROTO_ICMP and not fragment & 0x1FFF and packet[start] in ICMP_ERRORS
    error = f"ICMP {packet[start]}/{packet[start + 1]} about ({_parse(packet[start + 8 :])})" if is_error else ""
    return Header(
        IPv4Address(packet[12:16]), IPv4Address(packet[16:20]), protocol, bool(fragment & 0x3FFF), port, error
    )
