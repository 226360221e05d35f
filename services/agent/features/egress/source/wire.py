"""Sends and receives the agent's frames of bpf/lib/base/egress_wire.h.

A frame is sent as a UDP datagram with a VXLAN header. It therefore takes the same routes as the
pods' packets, including the route through WireGuard.
"""

import errno
import os
import socket
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from cilia.abi.enums import EgressFrame, EgressWire
from cilia.abi.structs import EGRESS_HEADER, EGRESS_PROBE, EgressHeader, EgressPathKey, EgressProbe

VXLAN_HEADER: Final = b"\x08\0\0\0" + (EgressWire.VNI << 8).to_bytes(4)
ETHERNET_BYTES: Final = 14
ANSWER_BYTES: Final = ETHERNET_BYTES + EGRESS_PROBE.size
SO_SNDBUFFORCE, SO_RCVBUFFORCE = 32, 33
BUFFER_BYTES: Final = 16 << 20
"""Holds a round's answers, and the probes that wait for the ARP reply of a dead gateway."""
LOCAL_SHORTAGES: Final = (errno.EAGAIN, errno.ENOBUFS, errno.ENOMEM)


class Wire:
    """The agent's sockets for the tunnel, whose VXLAN device has the name ``device``."""

    def __init__(self, device: str, port: int) -> None:
        self._device, self._port, self._cookie = device, port, os.urandom(8)
        self._sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self._receiver = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
        with suppress(PermissionError):  # in a user namespace
            self._sender.setsockopt(socket.SOL_SOCKET, SO_SNDBUFFORCE, BUFFER_BYTES)
            self._receiver.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)

    def close(self) -> None:
        """Close the sockets."""
        self._sender.close()
        self._receiver.close()

    def send(self, kind: EgressFrame, group: int, node: int, payload: bytes) -> bool:
        """Send a frame, given from its EtherType on. Return False if this node lacks the memory.

        Any other error, such as a missing route, counts as a frame that was lost on its way.
        """
        frame = VXLAN_HEADER + EgressHeader(EgressWire.MAGIC, kind, group).pack() + payload
        try:
            self._sender.sendto(frame, (socket.inet_ntoa(node.to_bytes(4)), self._port))
        except OSError as error:
            return error.errno not in LOCAL_SHORTAGES
        return True

    def probe(self, targets: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
        """Probe each pair of a group and a node, and return the pairs that should answer."""
        try:
            self._receiver.bind((self._device, EgressWire.ETHERTYPE))  # the device may be a new one
        except OSError:
            return []
        sent = []
        for group, node in targets:
            probe = EgressProbe(self._cookie, node.to_bytes(4), bytes(4), bytes(16))
            if self.send(EgressFrame.PROBE, group, node, EgressWire.ETHERTYPE.to_bytes(2) + probe.pack()):
                sent.append((group, node))
        return sent

    def read_answers(self, limit: int) -> dict[EgressPathKey, str]:
        """Read up to ``limit`` waiting answers, and return the egress address of each path."""
        found = {}
        for _ in range(limit):
            try:
                frame = self._receiver.recv(ANSWER_BYTES)
            except BlockingIOError:
                break
            except OSError:  # reported once after the device was down
                continue
            if len(frame) < ANSWER_BYTES:
                continue
            header, probe = EgressHeader.unpack(frame[: EGRESS_HEADER.size]), EgressProbe.unpack(frame[ETHERNET_BYTES:])
            if header.kind == EgressFrame.ANSWER and probe.cookie == self._cookie:
                for address in map(ip_address, filter(any, (probe.ipv4, probe.ipv6))):
                    found[EgressPathKey(header.group, int.from_bytes(probe.node), address.version)] = str(address)
        return found
