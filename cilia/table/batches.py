"""Batches the deltas of many shards into one message per known subscriber. No I/O.

Deltas are normally published per shard. One message per subscriber is cheaper if many shards with
few subscribers change together, as when a policy selects a hundred identities on one node. The list
of subscribers need not be exact, because an omitted subscriber detects the gap from the beacon.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

from cilia.contracts.distribution import DeltaBatch
from cilia.table.changelog import Outgoing
from cilia.table.wire import BLOCK_BYTES, encode

K = TypeVar("K")
V = TypeVar("V")

SubscribersOf = Callable[[str], Iterable[str]]
"""Shard -> names of the subscribers that hold it."""


@dataclass(frozen=True, slots=True)
class AddressedBatch:
    """A message for one subscriber."""

    subscriber: str
    payload: bytes
    traceparent: str


@dataclass(frozen=True, slots=True)
class Packed(Generic[K, V]):
    """Messages to send: batches by subscriber, or else deltas by shard."""

    batches: Sequence[AddressedBatch]
    deltas: Sequence[Outgoing[K, V]]


def pack(outgoing: Sequence[Outgoing[K, V]], subscribers_of: SubscribersOf) -> Packed[K, V]:
    """Choose the way that takes fewer messages; each batch must fit into one."""
    if any(each.packed is not None for each in outgoing):
        return Packed((), outgoing)
    by_subscriber: dict[str, list[Outgoing[K, V]]] = {}
    for each in outgoing:
        for subscriber in subscribers_of(each.shard):
            by_subscriber.setdefault(subscriber, []).append(each)
    if not 0 < len(by_subscriber) < len(outgoing):
        return Packed((), outgoing)
    batches = []
    for subscriber, some in by_subscriber.items():
        batches.append(_address(subscriber, some))
        if len(batches[-1].payload) > BLOCK_BYTES:
            return Packed((), outgoing)
    return Packed(batches, ())


def _address(subscriber: str, some: Sequence[Outgoing[K, V]]) -> AddressedBatch:
    batch = DeltaBatch(tuple((each.shard, each.delta) for each in some))
    return AddressedBatch(subscriber, encode(batch), max(each.traceparent for each in some))
