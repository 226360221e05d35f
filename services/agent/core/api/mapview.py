"""Lists the BPF maps and decodes their entries into named fields, for display."""

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Address, IPv6Address
from itertools import islice
from typing import Any, Final

from cilia.abi import maps
from cilia.abi.codec import MapLayout, RingLayout
from cilia.abi.kinds import INDEX, PER_CPU, MapKind
from cilia.contracts.agent import MapContents, MapSummary
from cilia.kernel.datapath.descriptor import Descriptor
from cilia.kernel.datapath.map_info import map_info, memory_bytes
from cilia.kernel.datapath.objects import LoadedObject

MAP_NAMES: Final = sorted(each.name for each in vars(maps).values() if isinstance(each, MapLayout | RingLayout))
LAYOUTS: Final[Mapping[str, MapLayout[Any, Any]]] = {
    each.name: each for each in vars(maps).values() if isinstance(each, MapLayout) and not each.name.endswith(INDEX)
}
"""Maps whose entries can be shown. Index maps are left out: they hold a table's hash secret."""
ARRAY_KINDS: Final = frozenset({MapKind.ARRAY, MapKind.PERCPU_ARRAY})
ADDRESS_FIELDS: Final = frozenset({"tunnel", "address", "source", "destination", "node"})
DIGEST_FIELDS: Final = frozenset({"set", "ranges"})
"""Fields with 64-bit digests. They are shown in hex, because jq would round them as numbers."""

Fields = dict[str, int | str]


def summarise_maps(objects: LoadedObject) -> tuple[MapSummary, ...]:
    """Return every map of the data plane."""
    return tuple(_summarise_map(objects, name) for name in MAP_NAMES)


def dump_map(objects: LoadedObject, name: str, limit: int) -> MapContents:
    """Return up to ``limit`` entries of a map, skipping the zero elements of an array.

    Raises:
        KeyError: The map does not exist, or is a ring buffer or an index.
    """
    entries = list(islice(_read_entries(objects, LAYOUTS[name]), limit + 1))
    return MapContents(name, tuple(entries[:limit]), truncated=len(entries) > limit)


def _summarise_map(objects: LoadedObject, name: str) -> MapSummary:
    layout = LAYOUTS.get(name)
    with Descriptor(objects.map_fd(name)) as held:
        info = map_info(held.fileno())
        return MapSummary(
            name=name,
            kind=(layout.kind if layout else MapKind(info.kind)).name.lower(),
            key_bytes=layout.key.size if layout else 0,
            value_bytes=layout.value.size if layout else 0,
            entries=_count_entries(objects, layout) if layout else -1,
            max_entries=info.max_entries,
            memory_bytes=memory_bytes(held.fileno()),
        )


def _count_entries(objects: LoadedObject, layout: MapLayout[Any, Any]) -> int:
    """Count the entries of a map, skipping the zero elements of an array."""
    opener = objects.per_cpu_map if layout.kind in PER_CPU else objects.map
    with opener(layout) as opened:
        if layout.kind in ARRAY_KINDS:
            nothing = bytes(opened.element_bytes)
            return sum(bytes(value) != nothing for _, value in opened.pairs())
        return sum(len(keys) // layout.key.size for keys, _ in opened.batches())


def _read_entries(objects: LoadedObject, layout: MapLayout[Any, Any]) -> Iterator[tuple[Fields, Fields]]:
    opener = objects.per_cpu_map if layout.kind in PER_CPU else objects.map
    with opener(layout) as opened:
        for key in opened.keys():  # noqa: SIM118
            value = opened.lookup(key)
            if value is None or (layout.kind in ARRAY_KINDS and not any(layout.value.pack(value))):
                continue
            yield _decode_fields(key), _decode_fields(value)


def _decode_fields(value: Any) -> Fields:
    if not isinstance(value, tuple):
        return _decode_field("value", value if isinstance(value, bytes) else int(value))
    fields: Fields = {}
    for name in value._fields:  # type: ignore[attr-defined]
        fields.update(_decode_field(name.rstrip("_"), getattr(value, name)))
    return fields


def _decode_field(name: str, value: Any) -> Fields:
    match value:
        case bytes() if len(value) == 6:
            return {name: value.hex(":")}
        case bytes() if len(value) == 16:
            mapped = value.startswith(bytes(10) + b"\xff\xff")
            return {name: str(IPv4Address(value[12:]) if mapped else IPv6Address(value))}
        case bytes():
            return {name: value.hex()}
        case int() if name in DIGEST_FIELDS and value >> 32:
            return {name: f"{value:016x}"}
        case int():
            return {name: str(IPv4Address(value)) if name.rstrip("01") in ADDRESS_FIELDS else value}
        case tuple() if hasattr(value, "_fields"):
            return {f"{name}.{inner}": each for inner, each in _decode_fields(value).items()}
        case _:
            return {
                inner: each
                for index, item in enumerate(value)
                for inner, each in _decode_field(f"{name}{index}", item).items()
            }
