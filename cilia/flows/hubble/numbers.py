"""Serialises the ports, times and IDs of many flows at once, as *records* of one size. No I/O.

A record has these parts of a GetFlowsResponse. Its varints are padded to a fixed width::

    source port | destination port | flow.time | flow.uuid | time

Python's arithmetic costs much more per operation than per byte. The numbers of all flows therefore
become varints together, as one long integer, and each byte of the record is copied for all flows.
"""

from binascii import hexlify
from collections.abc import Iterable, Sequence
from functools import cache, lru_cache
from operator import itemgetter
from struct import Struct
from typing import Final

ROW: Final = Struct("<QQ H2x H2x QII")
"""The input for a record: seconds, nanoseconds, both ports, and the ID's time, node and sequence
number.
"""
_VARINTS: Final = Struct("<QQ II 16x")
_DIGITS: Final = 256
"""In the layout, a value below this is a constant byte, and the others are places in a row."""


def _varint(start: int, size: int) -> list[int]:
    return [_DIGITS + 2 * ROW.size + at for at in range(start, start + size)]


def _digits(start: int, size: int) -> list[int]:
    """Return the places of a number's hexadecimal digits, the most significant first."""
    return [_DIGITS + 2 * at + half for at in reversed(range(start, start + size)) for half in (0, 1)]


_TIMESTAMP: Final = [*b"\x0c\x08", *_varint(0, 5), *b"\x10", *_varint(8, 5)]
_TIME, _NODE, _SEQUENCE = _digits(24, 8), _digits(32, 4), _digits(36, 3)
_PARTS: Final = (
    [*b"\x08", *_varint(16, 3)],
    [*b"\x10", *_varint(20, 3)],
    [*b"\x0a", *_TIMESTAMP],
    [*b"\x92\x02\x24", *_TIME[:8], *b"-", *_TIME[8:12], *b"-8", *_TIME[12:15], *b"-"],
    [_TIME[15], *_NODE[:2], *b"-", *_NODE[2:], *_SEQUENCE],
    [*b"\xca\x3e", *_TIMESTAMP],
)
"""The ID is that of :func:`~.flows.uuid_of`. Its two parts lack the origin's digit between them."""
_LAYOUT: Final = [place for part in _PARTS for place in part]
RECORD_BYTES: Final = len(_LAYOUT)
PORT_BYTES: Final = len(_PARTS[0])
RESPONSE_TIME_BYTES: Final = len(_PARTS[-1])
_BLANK: Final = bytes(place if place < _DIGITS else 0 for place in _LAYOUT)
_COPIES: Final = [(to, *divmod(place - _DIGITS, 2 * ROW.size)) for to, place in enumerate(_LAYOUT) if place >= _DIGITS]
_CONSTANTS: Final = bytes(range(_DIGITS))
_gather: Final = itemgetter(*_LAYOUT)


def make_records(rows: Sequence[bytes]) -> bytes | bytearray:
    """Return a record for each ROW."""
    packed = b"".join(rows)
    *steps, continuations = _masks(len(rows))
    numbers = int.from_bytes(packed, "little")
    for mask in steps:  # moves the bits above a group of seven up by one place
        numbers += numbers & mask
    digits, varints = hexlify(packed), (numbers | continuations).to_bytes(len(packed), "little")
    if len(rows) == 1:  # file exports encode single flows
        return bytes(_gather(_CONSTANTS + digits + varints))
    records = bytearray(_BLANK * len(rows))
    for to, is_varint, at in _COPIES:
        records[to::RECORD_BYTES] = varints[at :: ROW.size] if is_varint else digits[at :: 2 * ROW.size]
    return records


@lru_cache(maxsize=64)
def _masks(count: int) -> list[int]:
    steps = ((bit % 2**64, bit % 2**32) for bit in (-0x80, -0x8000, -0x80_0000, -0x8000_0000))
    masks: Iterable[tuple[int, int]] = (*steps, (0x8080_8080, 0x8080))
    return [int.from_bytes(_VARINTS.pack(time, time, port, port) * count, "little") for time, port in masks]


@cache
def record_layout(*, has_source: bool, has_destination: bool, has_time: bool, has_uuid: bool) -> Struct:
    """Return the layout of a record's wanted fields in three pieces: the ports, the bytes before
    the origin's digit, and the bytes after it.
    """
    wanted = has_source, has_destination, has_time, has_uuid, has_uuid, True
    sizes = [(len(part), is_wanted) for part, is_wanted in zip(_PARTS, wanted, strict=True)]
    pieces = []
    for (first, has_first), (second, has_second) in zip(sizes[::2], sizes[1::2], strict=True):
        taken = first * has_first + second * has_second
        pieces.append(f"{first * (not has_first)}x {taken}s {second * (not has_second)}x")
    return Struct(" ".join(pieces))
