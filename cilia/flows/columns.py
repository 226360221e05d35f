"""Packs many flows field by field, so that a value that repeats is encoded only once. No I/O.

The format is a msgpack array of the number of flows and of a map from field names to *columns*. A
column is an array of values and of indexes into them, one for each flow. Without indexes, it has a
value for each flow, or one value for all. A field that has its default in all flows has no column.
Times and sequence numbers are differences from the previous flow, or from 0, and have no indexes.
"""

import zlib
from collections.abc import Iterable, Sequence
from functools import cache
from itertools import accumulate, repeat
from operator import sub
from types import GenericAlias
from typing import Any, Final, Generic, TypeVar

import msgspec
from msgspec.structs import astuple, fields

from cilia.contracts.flow_events import Flow
from cilia.contracts.messages import Count

T = TypeVar("T")

MAX_FLOWS: Final = 4096
MAX_PLAIN_BYTES: Final = 48
"""Bytes per flow above which the columns are compressed. Times and ports hardly shrink."""
_ZLIB_START: Final = b"x"
_DIFFERENCES: Final = ("time_ns", "sequence")
_NAMES: Final = Flow.__struct_fields__
_DEFAULTS: Final = (*[msgspec.NODEFAULT] * (len(_NAMES) - len(Flow.__struct_defaults__)), *Flow.__struct_defaults__)
_encode: Final = msgspec.msgpack.Encoder().encode


class _Column(msgspec.Struct, Generic[T], array_like=True, gc=False):
    values: Sequence[T]
    indexes: Sequence[Count] = ()


@cache
def _decoder() -> "msgspec.msgpack.Decoder[tuple[int, Any]]":
    """Return a decoder that checks each value's type. It is built late, to start commands fast."""
    column: Any = _Column
    columns: list[Any] = [
        (each.name, column[int if each.name in _DIFFERENCES else each.type], *(() if each.required else (None,)))
        for each in fields(Flow)
    ]
    return msgspec.msgpack.Decoder(GenericAlias(tuple, (Count, msgspec.defstruct("Columns", columns))))


def pack_flows(flows: Sequence[Flow]) -> bytes:
    """Pack 1 to MAX_FLOWS flows."""
    columns = {}
    for name, default, values in zip(_NAMES, _DEFAULTS, zip(*map(astuple, flows), strict=True), strict=True):
        first = values[0]
        if name in _DIFFERENCES:
            columns[name] = _Column([*map(sub, values, (0, *values))])
        elif values[-1] != first or values.count(first) < len(values):
            columns[name] = _Column(values) if type(first) is int else _index_values(values)
        elif first != default:
            columns[name] = _Column([first])
    packed = _encode((len(flows), columns))
    return zlib.compress(packed, 1) if len(packed) > MAX_PLAIN_BYTES * len(flows) else packed


def _index_values(values: Sequence[T]) -> _Column[T]:
    places = {value: at for at, value in enumerate(dict.fromkeys(values))}
    return _Column([*places], [*map(places.__getitem__, values)])


def unpack_flows(packed: bytes, max_bytes: int) -> tuple[Flow, ...]:
    """Return the flows that :func:`pack_flows` has packed. They share their equal values.

    Args:
        max_bytes: Limit of the flows' size with each repetition counted, because a small message
            could otherwise exhaust the memory of a reader that writes each flow out.

    Raises:
        msgspec.DecodeError, zlib.error: The data is invalid or too large.
    """
    if packed.startswith(_ZLIB_START):
        packed = zlib.decompressobj().decompress(packed, max_bytes)
    count, columns = _decoder().decode(packed)
    if count > MAX_FLOWS:
        raise msgspec.DecodeError(f"{count} flows exceed the limit of {MAX_FLOWS}")
    size, expanded = 0, list[Iterable[Any]]()
    for name, default, column in zip(_NAMES, _DEFAULTS, astuple(columns), strict=True):
        if column is None:
            expanded.append(repeat(default))
        elif name in _DIFFERENCES:
            sums = [*accumulate(column.values)]
            if column.indexes or not sums or len(sums) != count or min(sums) < 0 or max(sums) >> 63:
                raise msgspec.DecodeError(f"the column {name!r} does not have {count} valid differences")
            expanded.append(sums)
        elif len(column.indexes) == count and max(column.indexes, default=0) < len(column.values):
            sizes = [*map(len, map(_encode, column.values))]
            size += sum(map(sizes.__getitem__, column.indexes))
            expanded.append(map(column.values.__getitem__, column.indexes))
        elif not column.indexes and len(column.values) in (1, count):
            repeats = count if len(column.values) == 1 else 1
            size += len(_encode(column.values)) * repeats
            expanded.append(column.values * repeats)
        else:
            raise msgspec.DecodeError(f"the column {name!r} does not describe {count} flows")
    if size > max_bytes:
        raise msgspec.DecodeError(f"the flows have {size} bytes, more than the limit of {max_bytes}")
    return tuple(map(Flow, *expanded))
