"""Reads the BPF maps that store the DNS responses of each pod (bpf/maps/dns_cache.h).

A pod is identified by the ifindex of its veth. Its records are stored in sets (hash buckets).
"""

import struct
import time
from collections.abc import Callable, Collection, Iterator
from typing import Final, NamedTuple

from cilia.abi import maps
from cilia.abi.enums import DnsKind, DnsSearch, DnsSets
from cilia.abi.structs import DNS_ADDRESS, DNS_NAME, DNS_USE, DnsAddress, DnsName, DnsReview, DnsSetKey, DnsUse
from cilia.kernel.datapath.objects import LoadedObject

_TWO_U64: Final = struct.Struct("=QQ")
_HASH_PRIME: Final = 0x9E3779B97F4A7C15
_U64_MASK: Final = (1 << 64) - 1
_COARSE_LAG_SECONDS: Final = 0.1
"""Upper bound of the time by which the programs' coarse clock is behind."""
_OVERDUE_US, _QUERY_TIMEOUT_US = 1_000_000, 30_000_000
_QUOTA_SETTINGS: Final = {DnsKind.NAMES: "dns.pod_names", DnsKind.ADDRESSES: "dns.pod_addresses"}


class LearntAddress(NamedTuple):
    """An address that a pod has looked up. Times are CLOCK_MONOTONIC."""

    name: str
    address: bytes
    """16 bytes. An IPv4 address is stored as an IPv4-mapped IPv6 address."""
    learnt_ns: int
    expires_ns: int
    """End of the grace period after the TTL or the name's last flow. An expired record stays until
    it is evicted.
    """
    ttl_seconds: int
    is_trusted: bool
    """A DNS rule covered the lookup, so ``toFQDNs`` applies to the address."""
    is_in_use: bool = False
    """The pod has flows to an address of the name, so ``expires_ns`` will move."""
    name_id: int = 0


class Eviction(NamedTuple):
    """The loss of a valid record from a full cache. ``setting`` names the quota."""

    setting: str
    time_ns: int
    is_trusted: bool


def address_set(address: bytes, sets: int) -> int:
    """Return the home set of an address, as address_set_of() in bpf/lib/dns/sets.h does."""
    value = 0
    for word in _TWO_U64.unpack(address):
        value = (value ^ word) * _HASH_PRIME & _U64_MASK
        value ^= value >> 32
    return (value * _HASH_PRIME >> 32 & 0xFFFF_FFFF) % sets


class DnsCaches:
    """The DNS caches of all pods of a node."""

    def __init__(self, objects: LoadedObject) -> None:
        self._caches = objects.map(maps.DNS_CACHES)
        self._names = objects.map(maps.DNS_NAMES)
        self._addresses = objects.map(maps.DNS_ADDRESSES)
        self._uses = objects.map(maps.DNS_USES)
        self._overflow = objects.map(maps.DNS_OVERFLOW)
        self._swept = objects.map(maps.DNS_SWEPT)
        self._program = objects.program
        self._queries = objects.map(maps.DNS_QUERIES)
        self._maps = (self._addresses, self._names, self._uses, self._overflow, self._queries, self._caches)

    def close(self) -> None:
        """Close the maps."""
        self._swept.close()
        for each in self._maps:
            each.close()

    def names_of(self, ifindex: int, address: bytes) -> list[LearntAddress]:
        """Return a pod's records of one address, also expired ones. It takes a few system calls."""
        return self.reader(ifindex)(address)

    def reader(self, ifindex: int) -> Callable[[bytes], list[LearntAddress]]:
        """Return :meth:`names_of` for many addresses. It sees only the caches that exist now."""
        keys = DnsSetKey(ifindex, 0, 1), DnsSetKey(ifindex, 0, 0)
        caches = [
            (key, cache.address_sets, self._overflow.lookup(key._replace(set=DnsKind.ADDRESSES)))
            for key in keys
            if (cache := self._caches.lookup(key))
        ]

        def read(address: bytes) -> list[LearntAddress]:
            found: list[LearntAddress] = []
            for key, sets, overflow in caches:
                home = address_set(address, sets)
                reach = overflow.reach[home % DnsSearch.SETS] if overflow else 0
                for distance in range(min(reach + 1, sets)):
                    found += self._read_set(key._replace(set=(home + distance) % sets), address)
            return found

        return read

    def is_adopted(self, pod: bytes, record: LearntAddress) -> bool:
        """Return True if the policy of the pod with this address trusts an observed record."""
        review = DnsReview(pod, record.address, record.name_id)
        return bool(self._program("adopts_dns_name").test_run(review.pack()).retval)

    def keep(self, pod: bytes, peer: bytes) -> None:
        """Keep the names of ``peer`` from expiring, because the pod has a flow to that address."""
        self._program("keep_dns_names").test_run(DnsReview(pod, peer, 0).pack())

    def release_unused(self, started: float) -> None:
        """Let other names expire, after :meth:`keep` for all flows that existed at ``started``."""
        self._swept.update(0, max(0, int(started - _COARSE_LAG_SECONDS)))

    def evictions(self, ifindex: int) -> Iterator[Eviction]:
        """Yield the latest eviction from each of a pod's quotas."""
        for kind, setting in _QUOTA_SETTINGS.items():
            for is_trusted in (True, False):
                overflow = self._overflow.lookup(DnsSetKey(ifindex, kind, is_trusted))
                if overflow and overflow.evicted:
                    yield Eviction(setting, overflow.evicted * 10**9, is_trusted)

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

    def count_unanswered(self, ifindex: int, now_ns: int) -> int:
        """Count a pod's UDP queries of the last 30 s that have had no answer for a second.

        The younger queries of a full set count too, because a flood evicts them within a second.
        """
        total = 0
        for number in range(DnsSets.QUERIES):
            words = memoryview(self._queries.lookup(DnsSetKey(ifindex, number, 0)) or b"").cast("Q")
            ages_us = [(now_ns // 1000 - word) % 2**32 for word in words if word]
            min_age_us = 0 if len(ages_us) == len(words) else _OVERDUE_US
            total += sum(min_age_us <= age <= _QUERY_TIMEOUT_US for age in ages_us)
        return total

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
        if address not in records:
            return
        for start in range(0, len(records), DNS_ADDRESS.size):
            packed = records[start : start + DNS_ADDRESS.size]
            if address not in packed:
                continue
            record = DnsAddress.unpack(packed)
            if record.name and address in record.address and (name := self._read_name(key, record.name)) is not None:
                expires, is_in_use = self._expiry(key, record)
                times = record.learnt_ns, expires * 10**9, record.ttl
                yield LearntAddress(name, record.address, *times, bool(key.is_trusted), is_in_use, record.name)

    def _expiry(self, key: DnsSetKey, record: DnsAddress) -> tuple[int, bool]:
        """Return the second in which a record expires, and is_kept() of bpf/lib/dns/use.h."""
        uses = self._uses.lookup(key._replace(set=record.name >> 8 & 0xFFFF))
        start = (record.name & 0xFF) * DNS_USE.size
        use = DnsUse.unpack(uses[start : start + DNS_USE.size]) if uses else None
        if not use or use.name != record.name or use.since > record.expires:
            return record.expires, False
        is_in_use = use.until > (self._swept.lookup(0) or 0)
        return max(record.expires, use.until, int(time.monotonic()) + 1 if is_in_use else 0), is_in_use

    def _read_name(self, key: DnsSetKey, name_id: int) -> str | None:
        records = self._names.lookup(key._replace(set=name_id >> 8 & 0xFFFF))
        if records is None:
            return None
        start = (name_id & 0xFF) * DNS_NAME.size
        name = DnsName.unpack(records[start : start + DNS_NAME.size])
        return name.text[: name.length].decode() if name.id == name_id else None
