"""Reads the BPF maps that store the DNS responses of each pod (bpf/maps/dns_cache.h).

A pod is identified by the ifindex of its veth. Its records are stored in sets (hash buckets).
"""

import struct
from collections.abc import Callable, Collection, Iterator
from typing import Final, NamedTuple

from cilia.abi import maps
from cilia.abi.structs import DNS_ADDRESS, DNS_NAME, DnsAddress, DnsName, DnsSetKey
from cilia.datapath.objects import LoadedObject

_WORDS: Final = struct.Struct("=QQ")
_PRIME: Final = 0x9E3779B97F4A7C15
_MASK: Final = (1 << 64) - 1


class LearntAddress(NamedTuple):
    """An address that a pod has looked up. Times are CLOCK_MONOTONIC."""

    name: str
    address: bytes
    """16 bytes. An IPv4 address is stored as an IPv4-mapped IPv6 address."""
    learnt_ns: int
    expires_ns: int
    """End of the TTL plus the grace period. An expired record stays until it is evicted."""
    ttl_seconds: int
    is_trusted: bool
    """A DNS rule covered the lookup, so ``toFQDNs`` applies to the address."""


def address_set(address: bytes, sets: int) -> int:
    """Return the set of an address, as address_set_of() in bpf/lib/dns/sets.h does."""
    value = 0
    for word in _WORDS.unpack(address):
        value = (value ^ word) * _PRIME & _MASK
        value ^= value >> 32
    return (value * _PRIME >> 32 & 0xFFFF_FFFF) % sets


class DnsCaches:
    """The DNS caches of all pods of a node."""

    def __init__(self, objects: LoadedObject) -> None:
        self._caches = objects.map(maps.DNS_CACHES)
        self._names = objects.map(maps.DNS_NAMES)
        self._addresses = objects.map(maps.DNS_ADDRESSES)
        self._maps = (self._addresses, self._names, objects.map(maps.DNS_QUERIES), self._caches)

    def close(self) -> None:
        """Close the maps."""
        for each in self._maps:
            each.close()

    def names_of(self, ifindex: int, address: bytes) -> list[LearntAddress]:
        """Return a pod's records of one address, also expired ones. It takes a few system calls."""
        return self.reader(ifindex)(address)

    def reader(self, ifindex: int) -> Callable[[bytes], list[LearntAddress]]:
        """Return :meth:`names_of` for many addresses. It sees only the caches that exist now."""
        keys = DnsSetKey(ifindex, 0, 1), DnsSetKey(ifindex, 0, 0)
        sizes = [(key.is_trusted, cache.address_sets) for key in keys if (cache := self._caches.lookup(key))]
        return lambda address: [
            record
            for is_trusted, sets in sizes
            for record in self._read_set(DnsSetKey(ifindex, address_set(address, sets), is_trusted), address)
        ]

    def records(self, ifindex: int) -> Iterator[LearntAddress]:
        """Yield all records of a pod, also expired ones."""
        for _, records in self.sets(ifindex):
            yield from records

    def sets(self, ifindex: int, start: int = 0) -> Iterator[tuple[int, Iterator[LearntAddress]]]:
        """Yield the position and the records of each set of a pod, from position ``start`` on."""
        for is_trusted, first in ((1, 0), (0, 1 << 16)):
            cache = self._caches.lookup(DnsSetKey(ifindex, 0, is_trusted))
            for number in range(max(start - first, 0), cache.address_sets if cache else 0):
                yield first + number, self._read_set(DnsSetKey(ifindex, number, is_trusted))

    def pods(self) -> set[int]:
        """Return the pods that have a cache or have sent a query."""
        return {key.ifindex for key in self._caches.keys()}  # noqa: SIM118

    def sweep(self, gone: Collection[int]) -> dict[str, int]:
        """Delete all entries of the pods in ``gone``. Return the remaining count of each map."""
        remaining = {}
        for each in self._maps:
            keys = list(each.keys())
            remaining[each.name] = len(keys) - each.delete_many(key for key in keys if key.ifindex in gone)
        return remaining

    def _read_set(self, key: DnsSetKey, address: bytes = b"") -> Iterator[LearntAddress]:
        records = self._addresses.lookup(key) or b""
        for start in range(0, len(records), DNS_ADDRESS.size):
            packed = records[start : start + DNS_ADDRESS.size]
            if address not in packed:
                continue
            record = DnsAddress.unpack(packed)
            if record.name and address in record.address and (name := self._text(key, record.name)) is not None:
                expires_ns = record.expires * 10**9
                yield LearntAddress(
                    name, record.address, record.learnt_ns, expires_ns, record.ttl, bool(key.is_trusted)
                )

    def _text(self, key: DnsSetKey, name_id: int) -> str | None:
        records = self._names.lookup(key._replace(set=name_id >> 8 & 0xFFFF))
        if records is None:
            return None
        start = (name_id & 0xFF) * DNS_NAME.size
        name = DnsName.unpack(records[start : start + DNS_NAME.size])
        return name.text[: name.length].decode() if name.id == name_id else None
