"""Builds and parses the attributes of WireGuard's netlink messages (linux/wireguard.h). No I/O."""

import socket
import struct
import sys
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator
from typing import Final

from cilia.runtime.netlink.generic import GENLMSGHDR, NLA_F_NESTED
from cilia.runtime.netlink.rtnetlink import ATTRIBUTE, attribute, attributes
from services.agent.features.wireguard.driver import Device, Peer

GET_DEVICE, SET_DEVICE = 0, 1
DEVICE_IFNAME, DEVICE_PRIVATE_KEY, DEVICE_PUBLIC_KEY, DEVICE_LISTEN_PORT = 2, 3, 4, 6
DEVICE_PEERS: Final = 8 | NLA_F_NESTED
PEER_PUBLIC_KEY, PEER_FLAGS, PEER_ENDPOINT, PEER_KEEPALIVE, PEER_HANDSHAKE, PEER_RX_BYTES = 1, 3, 4, 5, 6, 7
PEER_ALLOWED_IPS: Final = 9 | NLA_F_NESTED
REMOVE_ME, REPLACE_ALLOWED_IPS, UPDATE_ONLY = 1, 2, 4
IP_FAMILY, IP_ADDRESS, IP_PREFIX_LENGTH = 1, 2, 3

BATCH_BYTES: Final = 32 << 10
"""Maximum size of a message's list of peers. The kernel holds RTNL while it applies the list."""
IPS_PER_ENTRY: Final = 512
"""Number of allowed IPs that certainly fit into one batch."""
U16: Final = struct.Struct("=H")
_TIMESPEC: Final = struct.Struct("=qq")


def header(command: int, device: str) -> bytes:
    """Return the start of a request for a device."""
    return GENLMSGHDR.pack(command, 1) + attribute(DEVICE_IFNAME, device.encode() + b"\0")


def remove_peer(key: str) -> bytes:
    """Return the entry that removes a peer, if it exists."""
    return _entry(key, REMOVE_ME, b"")


def set_peer(key: str, peer: Peer) -> Iterator[bytes]:
    """Yield the entries that add or replace a peer."""
    endpoint = U16.pack(socket.AF_INET) + struct.pack("!H4s8x", peer.port, socket.inet_aton(peer.address))
    allowed = [_pack_prefix(prefix) for prefix in peer.allowed]
    for first in range(0, len(allowed) or 1, IPS_PER_ENTRY):
        part = attribute(PEER_ALLOWED_IPS, b"".join(allowed[first : first + IPS_PER_ENTRY]))
        yield _entry(key, 0 if first else REPLACE_ALLOWED_IPS, attribute(PEER_ENDPOINT, endpoint) + part)


def send_keepalive(key: str) -> bytes:
    """Return entries that switch a peer's persistent keepalive on, which sends one, and off."""
    return b"".join(_entry(key, UPDATE_ONLY, attribute(PEER_KEEPALIVE, U16.pack(seconds))) for seconds in (25, 0))


def batch_peers(entries: Iterable[bytes]) -> Iterator[bytes]:
    """Yield lists of peers that each fit into one message, keeping the order of the entries."""
    batch = bytearray()
    for entry in entries:
        if len(batch) + len(entry) > BATCH_BYTES:
            yield attribute(DEVICE_PEERS, bytes(batch))
            batch.clear()
        batch += entry
    if batch:
        yield attribute(DEVICE_PEERS, bytes(batch))


def parse_device(dump: Iterable[bytes]) -> Device:
    """Parse the messages of a dump. Only the first message has the device's own attributes."""
    messages = [attributes(payload[GENLMSGHDR.size :]) for payload in dump]
    public_key = b64encode(messages[0].get(DEVICE_PUBLIC_KEY, b"")).decode()
    device = Device(public_key, int.from_bytes(messages[0][DEVICE_LISTEN_PORT], sys.byteorder), {}, {}, {})
    for message in messages:
        for fields in _parse_list(message.get(DEVICE_PEERS, b"")):
            _add_peer(device, fields)
    return device


def _add_peer(device: Device, fields: dict[int, bytes]) -> None:
    key = b64encode(fields[PEER_PUBLIC_KEY]).decode()
    allowed = frozenset(map(_parse_prefix, _parse_list(fields.get(PEER_ALLOWED_IPS, b""))))
    if started := device.peers.get(key):  # the peer continues from the previous message
        device.peers[key] = started._replace(allowed=started.allowed | allowed)
        return
    endpoint = fields.get(PEER_ENDPOINT, b"")  # sockaddr_in or sockaddr_in6
    address = _format_address(endpoint[4:8] if len(endpoint) == 16 else endpoint[8:24]) if endpoint else ""
    device.peers[key] = Peer(address, int.from_bytes(endpoint[2:4]), allowed)
    device.received_bytes[key] = int.from_bytes(fields[PEER_RX_BYTES], sys.byteorder)
    seconds, nanoseconds = _TIMESPEC.unpack(fields[PEER_HANDSHAKE])
    if seconds:
        device.handshakes[key] = seconds + nanoseconds / 1e9


def _entry(key: str, flags: int, fields: bytes) -> bytes:
    start = attribute(PEER_PUBLIC_KEY, b64decode(key)) + attribute(PEER_FLAGS, struct.pack("=I", flags))
    return attribute(NLA_F_NESTED, start + fields)


def _pack_prefix(prefix: str) -> bytes:
    address, _, length = prefix.partition("/")
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    packed = socket.inet_pton(family, address)
    fields = attribute(IP_FAMILY, U16.pack(family)) + attribute(IP_ADDRESS, packed)
    return attribute(NLA_F_NESTED, fields + attribute(IP_PREFIX_LENGTH, bytes([int(length or len(packed) * 8)])))


def _parse_prefix(fields: dict[int, bytes]) -> str:
    packed, length = fields[IP_ADDRESS], fields[IP_PREFIX_LENGTH][0]
    return _format_address(packed) if length == len(packed) * 8 else f"{_format_address(packed)}/{length}"


def _format_address(packed: bytes) -> str:
    return socket.inet_ntoa(packed) if len(packed) == 4 else socket.inet_ntop(socket.AF_INET6, packed)


def _parse_list(payload: bytes) -> Iterator[dict[int, bytes]]:
    at = 0
    while at < len(payload):
        length, _ = ATTRIBUTE.unpack_from(payload, at)
        yield attributes(payload[at + ATTRIBUTE.size : at + length])
        at += length
