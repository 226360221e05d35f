"""Reference-counts the pod addresses and named ports of each identity. No I/O.

Rows are kept encoded, because a million decoded rows take half a gigabyte.
"""

from array import array
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.contracts.ids import Identity, NamedPort, NodeName
from cilia.contracts.protocols import TRANSPORTS
from cilia.contracts.tables import Endpoint, EndpointKey
from cilia.policy.engine.events import EndpointsChanged
from cilia.policy.engine.selectors import ContainerPort
from cilia.policy.stored.endpoint_slots import EndpointSlots

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Endpoint).decode


class EndpointEvent(msgspec.Struct, frozen=True, gc=False):
    """An endpoint appeared or changed (``row``), or went (None)."""

    key: EndpointKey
    row: Endpoint | None


@dataclass(slots=True)
class _Held:
    """Addresses and ports of one identity, each with how many of its endpoints have it."""

    endpoints: int = 0
    hashes: "array[int]" = field(default_factory=lambda: array("q"))
    """Sorted 64-bit hashes of the addresses, repeated if endpoints share an address."""
    ports: Counter[tuple[NamedPort, ...]] = field(default_factory=Counter)
    unreported: dict[str, int] = field(default_factory=dict)
    """Addresses that appeared (1) or disappeared (-1) since the last report."""

    def count(self, row: Endpoint, step: int) -> None:
        """Add (1) or subtract (-1) an endpoint's addresses and ports."""
        self.endpoints += step
        if row.ipv4:
            self._count_address(row.ipv4, step)
        if row.ipv6:
            self._count_address(row.ipv6, step)
        if row.named_ports and (count := self.ports.pop(row.named_ports, 0) + step):
            self.ports[row.named_ports] = count

    def _count_address(self, address: str, step: int) -> None:
        hashes, number = self.hashes, hash(address)
        place = bisect_left(hashes, number)
        if step < 0:
            del hashes[place]
        is_shared = place < len(hashes) and hashes[place] == number
        if step > 0:
            hashes.insert(place, number)
        if not is_shared and not self.unreported.pop(address, 0):
            self.unreported[address] = step

    def report(self, identity: Identity) -> EndpointsChanged:
        """Return the changes since the last report."""
        steps, self.unreported = self.unreported, {}
        removed = frozenset(address for address, step in steps.items() if step < 0)
        ports = frozenset(
            ContainerPort(name, TRANSPORTS[protocol.upper()], port)
            for some in self.ports
            for name, protocol, port in some
            if protocol.upper() in TRANSPORTS
        )
        return EndpointsChanged(identity, frozenset(steps) - removed, ports, removed)


class IdentityEndpoints:
    """Endpoints by key, and what they add up to by identity."""

    def __init__(self) -> None:
        self._rows: defaultdict[NodeName, EndpointSlots[bytes]] = defaultdict(EndpointSlots)
        self._held: defaultdict[Identity, _Held] = defaultdict(_Held)
        self._changed: dict[Identity, _Held] = {}

    def search(self, text: str) -> Iterator[Endpoint]:
        """Yield at least the endpoints with this node, namespace or address, without DNS names."""
        encoded = _encode(text)
        for node, rows in self._rows.items():
            if node == text or encoded in b"".join(rows.values):
                yield from (replace(_decode(row), node=node) for row in rows.values if node == text or encoded in row)

    def clear(self) -> None:
        """Forget everything, piece by piece so that other threads can run."""
        for index in (self._rows, self._changed, self._held):
            while index:
                index.popitem()

    def put(self, event: EndpointEvent) -> None:
        """Apply an endpoint's change. The next :meth:`take` reports it."""
        key, row = event.key, event.row
        rows = self._rows[key.node]
        # The copy has the exact size, whereas the encoder allocates spare bytes.
        encoded = None if row is None else bytes(memoryview(_encode(replace(row, node="", dns_names=()))))
        if before := rows.exchange(key.id, encoded):
            self._count(_decode(before), -1)
        if row is not None:
            self._count(row, 1)
        elif not rows.values:
            del self._rows[key.node]

    def take(self, events: Iterable[EndpointEvent] = ()) -> Iterator[EndpointsChanged]:
        """Apply endpoints' changes, and yield all unreported changes by identity."""
        for event in events:
            self.put(event)
        changed, self._changed = self._changed, {}
        for identity, held in changed.items():
            if not held.endpoints:
                del self._held[identity]
            yield held.report(identity)

    def _count(self, row: Endpoint, step: int) -> None:
        held = self._changed[row.identity] = self._held[row.identity]
        held.count(row, step)
