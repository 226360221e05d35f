"""Fetches the NAT mappings that other gateways of a floating address created while this node was
not listening. The programs copy all later changes themselves.

A node requests one page after the other through the tunnel, and the responder keeps no state. After
the last page, the request serves as a heartbeat. A peer that misses several is read again, because
its copies may have been lost too.
"""

import logging
import socket
import struct
import zlib
from collections.abc import Callable, Iterable, Mapping, Set
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from cilia.abi.enums import EgressFrame, EgressWire
from cilia.abi.structs import EGRESS_HEADER, EgressHeader
from services.agent.base.address import ipv4_to_int
from services.agent.base.datapath.loader.devices import VXLAN
from services.agent.features.egress.gateway.maps import GatewayMaps
from services.agent.features.egress.source.wire import Wire

log = logging.getLogger(__name__)

TICK_SECONDS: Final = 0.25
MISSES_UNTIL_STALE: Final = 3
MISSES_UNTIL_ABSENT: Final = 8
MAX_MISSES: Final = 120
"""Limits the wait for the agent of a peer that forwards, because that peer may announce nothing."""
MAX_ANSWERS: Final = 16_384
_MESSAGE: Final = struct.Struct("!?xIII")
"""Whether it is a response, digest of the shared groups, cursor, next cursor. A page follows."""
_END: Final = 0xFFFF_FFFF
_VXLAN_HEADER: Final = struct.pack("!II", 1 << 27, EgressWire.VNI << 8)
_ETHERNET_BYTES: Final = 14


@dataclass(slots=True)
class _Peer:
    groups: frozenset[int]
    digest: int
    """A peer with another view of the shared groups gets no response, which would be incomplete."""
    cursor: int = 0
    misses: int = 0
    refused: int = 0
    patience: dict[int, int] = field(default_factory=dict)
    """For each group that its kernel still serves, the misses after which it is absent."""


class PeerSync:
    """Both sides of the exchange with each peer.

    Args:
        send: Takes a peer's address, a group that it shares, and a message.
        on_settled: Called when a peer has sent its last page, or is found to be absent.
    """

    def __init__(
        self, maps: GatewayMaps, send: Callable[[str, int, bytes], None], on_settled: Callable[[], None]
    ) -> None:
        self._maps, self._send, self._on_settled = maps, send, on_settled
        self._peers: dict[str, _Peer] = {}

    def __len__(self) -> int:
        return len(self._peers)

    def set_peers(self, shared: Mapping[str, Iterable[int]]) -> None:
        """Set the groups that each peer shares. A peer whose groups have changed is read again."""
        before, self._peers = self._peers, {}
        for address, numbers in shared.items():
            groups, known = frozenset(numbers), before.get(address)
            digest = zlib.crc32(struct.pack(f"!{len(groups)}I", *sorted(groups)))
            self._peers[address] = known if known and known.groups == groups else _Peer(groups, digest)

    def restart(self, address: str) -> None:
        """Read a peer's mappings again, and wait for it even if it was absent."""
        peer = self._peers[address]
        peer.cursor = peer.misses = 0
        peer.patience.clear()

    def is_awaited(self, address: str, group: int = 0) -> bool:
        """Return True if a peer has more pages, and is not absent from a group."""
        peer = self._peers[address]
        return peer.cursor != _END and peer.misses < peer.patience.get(group, MISSES_UNTIL_ABSENT)

    def probe_kernels(self, wire: Wire, groups: Set[int]) -> None:
        """Wait longer for a peer that still serves one of ``groups`` while its agent restarts."""
        unread = {ipv4_to_int(address): peer for address, peer in self._peers.items() if peer.cursor != _END}
        for group, node, *_ in wire.read_answers(MAX_ANSWERS):
            if peer := unread.get(node):
                peer.patience[group] = min(peer.misses + MISSES_UNTIL_ABSENT, MAX_MISSES)
        wire.probe((group, node) for node, peer in unread.items() for group in peer.groups & groups)

    def tick(self) -> None:
        """Repeat the current request to each peer."""
        for address, peer in self._peers.items():
            if peer.misses >= MISSES_UNTIL_STALE:
                peer.cursor = 0
            peer.misses += 1
            if peer.misses in (MISSES_UNTIL_ABSENT, *peer.patience.values()):
                self._on_settled()
            self._request(address, peer)

    def receive(self, address: str, message: bytes) -> None:
        """Handle a message. Raises DatapathError."""
        peer = self._peers.get(address)
        if peer is None or len(message) < _MESSAGE.size:
            return
        is_response, digest, cursor, following = _MESSAGE.unpack_from(message)
        if digest != peer.digest:
            return
        if not is_response:
            page, after = (b"", None) if cursor == _END else self._maps.read_page(cursor, peer.groups)
            self._send(address, min(peer.groups), _MESSAGE.pack(True, digest, cursor, after or _END) + page)
        elif cursor == peer.cursor:
            peer.misses = 0
            peer.patience.clear()
            if cursor != _END:
                peer.refused += self._maps.write_page(message[_MESSAGE.size :], peer.groups)
                self._advance(address, peer, following)

    def _advance(self, address: str, peer: _Peer, cursor: int) -> None:
        peer.cursor = cursor
        if cursor != _END:
            self._request(address, peer)
            return
        if peer.refused:
            log.warning("failed to store %d NAT mappings of the gateway %s; raise 'maps.nat'", peer.refused, address)
        peer.refused = 0
        self._on_settled()

    def _request(self, address: str, peer: _Peer) -> None:
        self._send(address, min(peer.groups), _MESSAGE.pack(False, peer.digest, peer.cursor, 0))


class PeerSockets:
    """Carries messages through the tunnel. egress_overlay checks and names their sender."""

    def __init__(self, vxlan_port: int) -> None:
        self._port = vxlan_port
        protocol = socket.htons(EgressWire.SYNC_ETHERTYPE)
        self.listener = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol)
        self._sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)

    def close(self) -> None:
        """Close the sockets."""
        self.listener.close()
        self._sender.close()

    def send(self, address: str, group: int, message: bytes) -> None:
        """Send a message. A failure counts as a loss, after which the request is repeated."""
        header = EgressHeader(EgressWire.MAGIC, EgressFrame.SYNC, group).pack() + EgressWire.SYNC_ETHERTYPE.to_bytes(2)
        with suppress(OSError):
            self._sender.sendto(_VXLAN_HEADER + header + message, (address, self._port))

    def receive(self) -> tuple[str, bytes] | None:
        """Return the sender and the message of the next frame, if it came from a peer."""
        with suppress(OSError):
            frame, (device, *_) = self.listener.recvfrom(4096)
            if device != VXLAN:
                return None
            magic, kind, peer = EgressHeader.unpack(frame[: EGRESS_HEADER.size])
            if (magic, kind) == (EgressWire.MAGIC, EgressFrame.SYNC):
                return socket.inet_ntoa(peer.to_bytes(4)), frame[_ETHERNET_BYTES:]
        return None
