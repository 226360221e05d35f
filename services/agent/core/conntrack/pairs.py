"""Pairs the two conntrack entries of a pod's flow to a Service (bpf/lib/lb/pair.h).

The main entry has the backend's address (``back``, after DNAT). The other entry has the Service's
address (``front``, before DNAT). Both expire together. The second entry's counters of client
traffic can be up to a second more recent.
"""

from collections.abc import Callable
from typing import Any, Final

from cilia.abi.codec import Buffer
from cilia.abi.enums import CtOrigin, CtRole, HopBits
from cilia.abi.offsets import CtEntryOffset
from cilia.abi.structs import CT_ENTRY, Ct4Key, Ct6Key, CtEntry, CtTwin
from cilia.kernel.datapath.clock import TICKS_WRAP
from cilia.kernel.datapath.maps import Map
from services.agent.base.address import IPV4_MAPPED, is_ipv4, pack_ip, unpack_ip

SERVICE_ENTRY: Final = int(CtRole.FRONT)
DISPLACED: Final = int(CtRole.ASIDE)

FlowKey = Ct4Key | Ct6Key
FlowEnd = tuple[bytes, int]
"""Address, as ``struct address``, and port."""


def build_flow_key(one: FlowEnd, other: FlowEnd, protocol: int) -> FlowKey:
    """Return the key of a flow: the lower end first (bpf/lib/ct/entry.h)."""
    (low, low_port), (high, high_port) = sorted((one, other))
    if is_ipv4(unpack_ip(low)):
        return Ct4Key((unpack_ip(low) ^ IPV4_MAPPED, unpack_ip(high) ^ IPV4_MAPPED), (low_port, high_port), protocol)
    return Ct6Key((low, high), (low_port, high_port), protocol)


def end_of(key: FlowKey, side: int) -> FlowEnd:
    """Return one end of a flow."""
    return pack_ip(IPV4_MAPPED | key.address[side]) if isinstance(key, Ct4Key) else key.address[side], key.port[side]


def client_of(key: FlowKey, entry: CtEntry) -> bytes:
    """Return the address of a flow's client. In a hairpin flow's key, the gateway replaces it."""
    return end_of(key, entry.initiator ^ bool(entry.role & CtRole.HAIRPIN))[0]


class PairedEntries:
    """Finds the paired entries in the conntrack table of one IP family.

    Args:
        gateway: Returns the source address that a pod sees when it reaches itself through a
            Service.
    """

    def __init__(self, table: Map[Any, CtEntry], gateway: Callable[[], bytes | None]) -> None:
        self._table = table
        self._gateway = gateway

    def backend_entry_of(self, key: FlowKey, front: CtEntry) -> tuple[FlowKey, CtEntry] | None:
        """Return the backend entry that is paired with a Service entry, if it still exists."""
        client = self._gateway() if front.role & CtRole.HAIRPIN else end_of(key, front.initiator)[0]
        return self._find(key, front, client, key.protocol & ~DISPLACED) if client else None

    def merge_pairs(self, keys: Buffer, entries: Buffer) -> tuple[Buffer, Buffer]:
        """Drop the Service entries from a packed batch, and merge their counters into the backend
        entries.
        """
        size, codec = CT_ENTRY.size, self._table.layout.key
        roles = bytes(entries[CtEntryOffset.ROLE :: size])
        if not any(roles):
            return keys, entries
        kept_keys, kept = bytearray(), bytearray()
        for at, role in enumerate(roles):
            if not role & SERVICE_ENTRY:
                key, entry = keys[at * codec.size : (at + 1) * codec.size], entries[at * size : (at + 1) * size]
                kept_keys += key
                kept += self._merge_counters(codec.unpack(key), CtEntry.unpack(entry)).pack() if role else entry
        return kept_keys, kept

    def _merge_counters(self, key: FlowKey, back: CtEntry) -> CtEntry:
        _, front = self._find(key, back, client_of(key, back), key.protocol | back.role & DISPLACED) or (key, back)
        sent = front.side[front.initiator]
        if sent.packets <= back.side[back.initiator].packets:
            return back
        is_later = (front.last_seen - back.last_seen) % TICKS_WRAP < TICKS_WRAP // 2
        return back._replace(
            side=(back.side[0], sent) if back.initiator else (sent, back.side[1]),
            last_seen=front.last_seen if is_later else back.last_seen,
        )

    def _find(self, key: FlowKey, entry: CtEntry, client: bytes, protocol: int) -> tuple[FlowKey, CtEntry] | None:
        other = build_flow_key((client, entry.twin.client_port), (entry.twin.address, entry.twin.port), protocol)
        found = self._table.lookup(other)
        own = CtTwin(*end_of(key, 1 - entry.initiator), key.port[entry.initiator])
        return (other, found) if found and found.twin == own else None


def hop_bits_of(entry: CtEntry) -> int:
    """Return the bits of ``Event.next_hop`` that all events of a flow have."""
    return HopBits.DIRECT if entry.service == CtOrigin.DIRECT else 0
