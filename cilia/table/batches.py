"""Combines many updates of a replicated table into one NATS message per subscriber. No I/O.

Updates (*deltas*) are normally published separately for each partition (*shard*) of the table. One
message per subscriber is cheaper if many shards with few subscribers change together, as when a
policy selects a hundred identities on one node. The list of subscribers need not be exact, because
an omitted subscriber detects the missing update from the table's next heartbeat.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from msgspec import Raw

from cilia.table.changelog import Outgoing
from cilia.table.wire import BLOCK_BYTES, encode

K = TypeVar("K")
V = TypeVar("V")

MAX_PAIRS: Final = 50_000
"""Maximum number of deltas in all batches together. Copying more would block the event loop."""

SubscribersOf = Callable[[str], Iterable[str] | None]
"""Returns the names of a shard's subscribers, or None if they are unknown."""


@dataclass(frozen=True, slots=True)
class AddressedBatch:
    """An encoded :class:`~cilia.contracts.distribution.DeltaBatch` for one subscriber."""

    subscriber: str
    payload: bytes
    traceparent: str


@dataclass(frozen=True, slots=True)
class Packed(Generic[K, V]):
    """Messages to send: batches by subscriber, or else deltas by shard."""

    batches: Sequence[AddressedBatch]
    deltas: Sequence[Outgoing[K, V]]


def pack(outgoing: Sequence[Outgoing[K, V]], subscribers_of: SubscribersOf) -> Packed[K, V]:
    """Batch the deltas by subscriber if that needs fewer messages and each batch fits a message."""
    if any(each.packed is not None for each in outgoing):
        return Packed((), outgoing)
    by_subscriber: dict[str, list[Outgoing[K, V]]] = {}
    pairs = 0
    for each in outgoing:
        if (subscribers := subscribers_of(each.shard)) is None:
            return Packed((), outgoing)
        for subscriber in subscribers:
            by_subscriber.setdefault(subscriber, []).append(each)
            pairs += 1
        if pairs > MAX_PAIRS or len(by_subscriber) >= len(outgoing):
            return Packed((), outgoing)
    if not by_subscriber:
        return Packed((), outgoing)
    encoded, batches = {each.shard: Raw(encode((each.shard, each.delta))) for each in outgoing}, []
    for subscriber, some in by_subscriber.items():
        payload = encode(([encoded[each.shard] for each in some],))
        if len(payload) > BLOCK_BYTES:
            return Packed((), outgoing)
        batches.append(AddressedBatch(subscriber, payload, max(each.traceparent for each in some)))
    return Packed(batches, ())
