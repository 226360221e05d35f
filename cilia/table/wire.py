"""Encodes table rows as msgpack arrays that fit within the message size limit of NATS.

A row is encoded once, and its bytes (:class:`Block`) are reused for all subscribers.
"""

import random
from abc import abstractmethod
from collections.abc import Iterable, Iterator, Sized
from dataclasses import dataclass
from itertools import zip_longest
from typing import Final, TypeVar

import msgspec
from msgspec import Raw

from cilia.contracts.distribution import Delta

K = TypeVar("K")
V = TypeVar("V")
Item = TypeVar("Item", covariant=True)

BLOCK_ROWS: Final = 4096
BLOCK_BYTES: Final = 400_000
"""Under half of the message size limit of NATS (1 MiB), so that one more large row still fits."""

_encoder = msgspec.msgpack.Encoder()
encode = _encoder.encode


@dataclass(frozen=True, slots=True)
class Block:
    """``count`` concatenated msgpack items, without an array header."""

    count: int
    items: bytes


EMPTY: Final = Block(0, b"")


class Packed(Sized, Iterable[Item]):
    """A compact representation of one shard's changes, with its own encoder.

    Iteration yields the changes as rows. ``len`` is their weight in the change log, in rows.
    """

    @abstractmethod
    def pack(self) -> Iterator[tuple[Block, Block]]:
        """Yield pairs of upserts and removes. Each pair fits into one message."""


def array(block: Block) -> Raw:
    """Return the block as a msgpack array (array 16 or array 32 of the msgpack specification)."""
    head = (
        b"\xdc" + block.count.to_bytes(2, "big") if block.count < 65_536 else b"\xdd" + block.count.to_bytes(4, "big")
    )
    return Raw(head + block.items)


def pack(items: Iterable[object]) -> Iterator[Block]:
    """Encode items into blocks within BLOCK_ROWS and BLOCK_BYTES."""
    return merge(Block(1, encode(item)) for item in items)


def merge(blocks: Iterable[Block]) -> Iterator[Block]:
    """Join small blocks into ones within BLOCK_ROWS and BLOCK_BYTES; a bigger one stays alone."""
    gathered: list[bytes] = []
    count = size = 0
    for block in blocks:
        if gathered and (count + block.count > BLOCK_ROWS or size + len(block.items) > BLOCK_BYTES):
            yield Block(count, b"".join(gathered))
            gathered, count, size = [], 0, 0
        gathered.append(block.items)
        count += block.count
        size += len(block.items)
    if count:
        yield Block(count, b"".join(gathered))


def encode_delta(delta: Delta[K, V]) -> list[bytes]:
    """Return the delta as one message, or as its numbered parts if it is too big for one."""
    whole = encode(delta)
    if len(whole) <= BLOCK_BYTES:
        return [whole]
    return _encode_parts(delta, list(zip_longest(pack(delta.upserts), pack(delta.removes), fillvalue=EMPTY)))


def encode_packed(delta: Delta[K, V], changes: Packed[tuple[K, V | None]]) -> list[bytes]:
    """Encode a delta as messages, with ``changes`` in place of the delta's own rows."""
    return _encode_parts(delta, list(changes.pack()))


def _encode_parts(delta: Delta[K, V], blocks: list[tuple[Block, Block]]) -> list[bytes]:
    batch = random.getrandbits(32)
    head = (delta.epoch, delta.previous, delta.sequence)
    return [
        encode((*head, array(upserts), array(removes), part, len(blocks), batch, delta.together, delta.caution))
        for part, (upserts, removes) in enumerate(blocks)
    ]
