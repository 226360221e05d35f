"""Opens the packet(7) sockets that L2 announcements need on one uplink: for ARP, for NDP, and for
the election between nodes.

Each frame type has its own socket, so that a flood of one type cannot starve the others. Opening,
closing and joining multicast groups block on RTNL or RCU, and must run in a worker thread.
"""

import socket
import struct
from collections.abc import Iterator, Set
from contextlib import ExitStack, suppress
from typing import Final

from services.agent.base.datapath.netlink.notifications import JUMP_IF_EQUAL, RETURN, attach_filter
from services.agent.features.l2.neighbours import ETH_P_ARP, ETH_P_IPV6, ETHERNET, IPV6, ON_LINK_HOPS, SOLICITATION

ETH_P_ADVERT: Final = 0x88B5
"""IEEE 802's first EtherType for local use."""
ADVERT_GROUP: Final = b"\x03cilia"
"""Locally administered multicast MAC address. The NICs of unrelated hosts filter it out."""
SOL_PACKET, PACKET_ADD_MEMBERSHIP, SO_RCVBUFFORCE = 263, 1, 33
ADVERT_BUFFER_BYTES: Final = 1 << 20
FRAME_BYTES: Final = 1514
MAX_FRAMES: Final = 256
"""Maximum number of frames read from a socket at a time."""
GROUPS_PER_SOCKET: Final = 256
"""Number of multicast memberships that fit the smallest default of net.core.optmem_max."""
LOAD_BYTE: Final = 0x30
ONLY_SOLICITATIONS: Final = (
    (LOAD_BYTE, 0, 0, ETHERNET.size + 6),
    (JUMP_IF_EQUAL, 0, 5, socket.IPPROTO_ICMPV6),
    (LOAD_BYTE, 0, 0, ETHERNET.size + 7),
    (JUMP_IF_EQUAL, 0, 3, ON_LINK_HOPS),
    (LOAD_BYTE, 0, 0, ETHERNET.size + IPV6.size),
    (JUMP_IF_EQUAL, 0, 1, SOLICITATION),
    (RETURN, 0, 0, FRAME_BYTES),
    (RETURN, 0, 0, 0),
)
"""Classic BPF filter that accepts only neighbour solicitations from the local link."""


class LinkSockets:
    """An uplink's sockets for advertisements, ARP and NDP, and its IPv6 multicast memberships."""

    def __init__(self, ifindex: int) -> None:
        self._ifindex, self.name = ifindex, socket.if_indextoname(ifindex)
        self._members: dict[socket.socket, set[bytes]] = {}
        with ExitStack() as stack:
            self.adverts, self.arp, self.solicitations = (
                stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK))
                for _ in range(3)
            )
            attach_filter(self.solicitations, ONLY_SOLICITATIONS)
            membership = struct.pack("iHH8s", ifindex, 0, len(ADVERT_GROUP), ADVERT_GROUP)
            self.adverts.setsockopt(SOL_PACKET, PACKET_ADD_MEMBERSHIP, membership)
            self.adverts.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, ADVERT_BUFFER_BYTES)
            self.adverts.bind((self.name, ETH_P_ADVERT))
            self.arp.bind((self.name, ETH_P_ARP))
            self.solicitations.bind((self.name, ETH_P_IPV6))
            self._stack = stack.pop_all()

    def close(self) -> None:
        """Close all sockets, which also leaves the multicast groups."""
        self._stack.close()

    def send(self, frame: bytes) -> None:
        """Send a frame. Errors are ignored, because the protocol tolerates loss."""
        with suppress(OSError):
            self.adverts.sendto(frame, (self.name, ETHERNET.unpack_from(frame)[2]))

    def join_groups(self, groups: Set[bytes]) -> None:
        """Join exactly these multicast groups. The kernel informs the device and the switches."""
        missing, device = set(groups), struct.pack("I", self._ifindex)
        for member, joined in self._members.items():
            for group in joined - groups:
                member.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_LEAVE_GROUP, group + device)
                joined.remove(group)
            missing -= joined
        for group in missing:
            member = self._socket_with_capacity()
            member.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, group + device)
            self._members[member].add(group)

    def _socket_with_capacity(self) -> socket.socket:
        for member, joined in self._members.items():
            if len(joined) < GROUPS_PER_SOCKET:
                return member
        member = self._stack.enter_context(socket.socket(socket.AF_INET6, socket.SOCK_DGRAM))
        self._members[member] = set()
        return member


def receive(opened: socket.socket) -> Iterator[bytes]:
    """Yield a socket's queued frames, except those for another host or another VLAN."""
    with suppress(OSError):  # the queue is empty, or the device went down
        for _ in range(MAX_FRAMES):
            frame, (_, _, kind, *_) = opened.recvfrom(FRAME_BYTES)
            if kind != socket.PACKET_OTHERHOST:
                yield frame
