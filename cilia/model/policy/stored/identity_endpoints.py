"""Reference-counts the pod addresses and named ports of each identity. No I/O.

Endpoint records are kept serialised, because a million decoded records take half a gigabyte.
"""

from array import array
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.contracts.ids import EndpointId, Identity, NamedPort, NodeName
from cilia.contracts.protocols import TRANSPORTS
from cilia.contracts.tables import Endpoint, EndpointKey
from cilia.model.policy.engine.events import EndpointsChanged
from cilia.model.policy.engine.probes import UNREPORTED
from cilia.model.policy.engine.selectors import ContainerPort

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Endpoint).decode
_unpack: Final = msgspec.msgpack.Decoder(dict[EndpointId, bytes]).decode


class EndpointEvent(msgspec.Struct, frozen=True, gc=False):
    """An endpoint was added or changed, or was deleted (``row`` is None)."""

    key: EndpointKey
    row: Endpoint | None


@dataclass(slots=True)
class _RefCounts:
    """Addresses and ports of one identity, each with how many of its endpoints have it."""

    endpoints: int = 0
    hashes: "array[int]" = field(default_factory=lambda: array("q"))
    """Sorted 64-bit hashes of the addresses, repeated if endpoints share an address."""
    ports: Counter[tuple[NamedPort, ...]] = field(default_factory=Counter)
    probes: Counter[int] = field(default_factory=Counter)
    unreported: bytearray = field(default_factory=bytearray)
    """JSON items, each followed by a comma: an address that appeared (1) or disappeared (-1)."""

    def count(self, row: Endpoint, step: int) -> None:
        """Add (1) or subtract (-1) an endpoint's addresses and ports."""
        self.endpoints += step
        if row.ipv4:
            self._count_address(row.ipv4, step)
        if row.ipv6:
            self._count_address(row.ipv6, step)
        if row.named_ports and (count := self.ports.pop(row.named_ports, 0) + step):
            self.ports[row.named_ports] = count
        for port in (UNREPORTED,) if row.probe_ports is None else row.probe_ports:
            if count := self.probes.pop(port, 0) + step:
                self.probes[port] = count

    def _count_address(self, address: str, step: int) -> None:
        hashes, number = self.hashes, hash(address)
        place = bisect_left(hashes, number)
        if step < 0:
            del hashes[place]
        is_shared = place < len(hashes) and hashes[place] == number
        if step > 0:
            hashes.insert(place, number)
        if not is_shared:
            self.unreported += msgspec.json.encode((address, step)) + b","

    def report(self, identity: Identity) -> EndpointsChanged:
        """Return the changes since the last report."""
        steps: dict[str, int] = {}
        for address, step in msgspec.json.decode(b"[%b]" % bytes(self.unreported[:-1])):
            if not steps.pop(address, 0):  # otherwise the two changes cancel out
                steps[address] = step
        self.unreported = bytearray()
        removed = frozenset(address for address, step in steps.items() if step < 0)
        ports = frozenset(
            ContainerPort(name, TRANSPORTS[protocol.upper()], port)
            for some in self.ports
            for name, protocol, port in some
            if protocol.upper() in TRANSPORTS
        )
        return EndpointsChanged(identity, frozenset(steps) - removed, ports, removed, frozenset(self.probes))


class IdentityEndpoints:
    """All endpoints, and the addresses and named ports that they contribute to each identity."""

    def __init__(self) -> None:
        self._packed: dict[NodeName, bytes] = {}
        """All rows of a node in one object."""
        self._open_node, self._open = NodeName(""), dict[EndpointId, bytes]()
        """The rows of the node that changed last, because etcd lists endpoints node by node."""
        self._held: defaultdict[Identity, _RefCounts] = defaultdict(_RefCounts)
        self._changed: dict[Identity, _RefCounts] = {}

    def search(self, text: str) -> Iterator[Endpoint]:
        """Yield at least the endpoints with this node, namespace or address, without DNS names."""
        encoded = _encode(text)
        for node, packed in {**self._packed, self._open_node: _encode(self._open)}.items():
            if node == text or encoded in packed:
                rows = (row for row in _unpack(packed).values() if node == text or encoded in row)
                yield from (replace(_decode(row), node=node) for row in rows)

    def clear(self) -> None:
        """Forget everything, piece by piece so that other threads can run."""
        for index in (self._packed, self._open, self._changed, self._held):
            while index:
                index.popitem()

    def put(self, event: EndpointEvent) -> None:
        """Apply an endpoint's change. The next :meth:`take` reports it."""
        key, row = event.key, event.row
        if key.node != self._open_node:
            self._load_node(key.node)
        if before := self._open.pop(key.id, None):
            self._count_endpoint(_decode(before), -1)
        if row is not None:
            self._open[key.id] = _encode(replace(row, node="", dns_names=(), membership=None, omitted_labels=None))
            self._count_endpoint(row, 1)

    def take(self, events: Iterable[EndpointEvent] = ()) -> Iterator[EndpointsChanged]:
        """Apply endpoints' changes, and yield all unreported changes by identity."""
        for event in events:
            self.put(event)
        changed, self._changed = self._changed, {}
        for identity, held in changed.items():
            if not held.endpoints:
                del self._held[identity]
            yield held.report(identity)

    def _load_node(self, node: NodeName) -> None:
        if self._open:  # the copy has the exact size, whereas the encoder allocates spare bytes
            self._packed[self._open_node] = bytes(memoryview(_encode(self._open)))
        packed = self._packed.pop(node, None)
        self._open_node, self._open = node, _unpack(packed) if packed else {}

    def _count_endpoint(self, row: Endpoint, step: int) -> None:
        for identity in (row.identity, row.twin_identity) if row.twin_identity else (row.identity,):
            held = self._changed[identity] = self._held[identity]
            held.count(row, step)
