"""Configures BPF object files, checks them against the pinned maps, and loads them.

``const volatile`` variables are set between open and load. The verifier treats them as constants
and removes dead branches, so one object serves every mode.
"""

import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cilia.abi.codec import K, MapLayout, RingLayout, V
from cilia.abi.enums import TableLimit
from cilia.abi.kinds import HEADER, INDEX, MapKind
from cilia.abi.structs import TableHeader
from cilia.kernel.datapath.array_memory import ArrayMemory
from cilia.kernel.datapath.btf import Btf
from cilia.kernel.datapath.descriptor import Descriptor, check_errno, ffi, lib
from cilia.kernel.datapath.errors import (
    LoadFailed,
    MapMismatch,
    NotPinned,
    UnknownName,
    VariableMismatch,
    WrongArchitecture,
)
from cilia.kernel.datapath.format_1 import find_pin
from cilia.kernel.datapath.map_info import MapInfo, map_info, open_map_info
from cilia.kernel.datapath.map_types import btf_of_object, is_same_types, kernel_btf, types_in_object, types_of_pinned
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.per_cpu_map import PerCpuMap
from cilia.kernel.datapath.programs import Program
from cilia.kernel.datapath.ring import RingBuffer
from cilia.kernel.datapath.table import Table, index_lines, plan_index, read_header, write_header

OBJECTS_DIR = Path(__file__).parent / "objects"
"""Directory of the objects that the build compiles."""

NEXT_PINS_DIR = "next"
"""Subdirectory of the pin directory for replacement maps (see cilia.kernel.datapath.migration)."""


@dataclass(frozen=True, slots=True)
class LoadOptions:
    """Options for loading an object file.

    Attributes:
        variables: Values of ``const volatile`` variables. An int is stored in the variable's byte
            order (network order for ``__be*``). Bytes must have the variable's size.
        max_entries: Map capacities that override those in the source.
        pin_directory: A directory on a BPF file system. Each named map is pinned there under its
            name. A map that is already pinned is reused.
        private_maps: Maps that are never pinned.
        migrate: If a pinned map has a different layout or size, create a replacement in the
            subdirectory NEXT instead of failing.
        programs: Names of the programs to load; None loads all.
    """

    variables: Mapping[str, int | bytes] = field(default_factory=dict)
    max_entries: Mapping[str, int] = field(default_factory=dict)
    pin_directory: Path | None = None
    migrate: bool = False
    programs: frozenset[str] | None = None
    private_maps: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class LoadedObject:
    """The loaded programs and maps of an object file.

    Attributes:
        remade: Maps that were recreated in the subdirectory NEXT, because the pinned map has a
            different layout, size or name.
    """

    file: Path
    programs: Mapping[str, Program]
    maps: Mapping[str, Descriptor]
    remade: tuple[str, ...] = ()

    def program(self, name: str) -> Program:
        """Return a program, which the caller must not close. Raises UnknownName."""
        if name not in self.programs:
            raise UnknownName(self.file, "program", name, self.programs)
        return self.programs[name]

    def map_fd(self, name: str) -> int:
        """Return a new descriptor of a map, which the caller must close. Raises UnknownName."""
        if name not in self.maps:
            raise UnknownName(self.file, "map", name, self.maps)
        return os.dup(self.maps[name].fileno())

    def map(self, layout: MapLayout[K, V]) -> Map[K, V]:
        """Return a typed map, which the caller must close.

        Raises UnknownName, or MapMismatch if the map has a different layout.
        """
        if layout.kind is MapKind.TABLE:
            return Table(self.map_fd(layout.name), self.map_fd(layout.name + INDEX), layout)
        return Map(self.map_fd(layout.name), layout)

    def per_cpu_map(self, layout: MapLayout[K, V]) -> PerCpuMap[K, V]:
        """Return a typed per-CPU map, which the caller must close."""
        return PerCpuMap(self.map_fd(layout.name), layout)

    def array(self, layout: MapLayout[int, V]) -> ArrayMemory:
        """Memory-map an array that the BPF programs share. Raises UnknownName or MapMismatch."""
        with self.map(layout) as array:
            return ArrayMemory(array)

    def ring(self, layout: RingLayout, *, record_size: int, limit: int) -> RingBuffer:
        """Return the consumer of a ring buffer."""
        return RingBuffer(self.map_fd(layout.name), record_size=record_size, limit=limit, name=layout.name)

    def max_entries(self, name: str) -> int:
        """Return the capacity of a map. Raises UnknownName."""
        with Descriptor(self.map_fd(name)) as held:
            return map_info(held.fileno()).max_entries

    def close(self) -> None:
        """Close all descriptors. Pinned maps and attached programs stay in the kernel."""
        for one in (*self.programs.values(), *self.maps.values()):
            one.close()

    def __enter__(self) -> "LoadedObject":
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def load(file: Path, options: LoadOptions | None = None) -> LoadedObject:
    """Load an object file into the kernel.

    libbpf's own copy of the object is freed before this function returns.

    Raises:
        UnknownName: ``options`` names a variable, map or program that the object lacks.
        VariableMismatch: A value does not fit its variable.
        MapMismatch: A pinned map has a different layout, and ``migrate`` is off. Nothing was
            changed.
        WrongArchitecture: The object is for x86-64, and this processor is not.
        LoadFailed: The kernel or libbpf rejected the object. Maps that this call pinned are
            unpinned again.
    """
    options = options or LoadOptions()
    with _open_object(file) as handle:
        _check_architecture(handle, file)
        for name, value in options.variables.items():
            _set_variable(handle, file, name, value)
        _choose_programs(handle, file, options.programs)
        remade = _prepare_maps(handle, file, options)
        headers = {name: _choose_header(handle, file, name, slots, index) for name, slots, index in _tables(handle)}
        failed = lib.bpf_object__load(handle)
        if failed:
            raise _load_failed(file, -failed)
        for name, slots, index in _tables(handle):
            write_header(os.dup(lib.bpf_map__fd(index)), headers[name], lib.bpf_map__max_entries(slots))
        return _duplicate_fds(handle, file, remade)


@contextmanager
def _open_object(file: Path) -> Iterator[Any]:
    lib.cilia_log_clear()
    handle = lib.bpf_object__open(bytes(file))
    if handle == ffi.NULL:
        raise _load_failed(file, ffi.errno)
    try:
        yield handle
    finally:
        lib.bpf_object__close(handle)


def _check_architecture(handle: Any, file: Path) -> None:
    """Reject an object that lacks this CPU's memory barriers. The kernel does not check that."""
    machine = os.uname().machine
    if machine != "x86_64" and "needs_x86_memory_order" in _variable_names(handle):
        raise WrongArchitecture(file, machine)


def _load_failed(file: Path, errno: int) -> LoadFailed:
    log = ffi.string(lib.cilia_log()).decode(errors="replace")
    refused = re.search(r"prog '([^']+)': (?:BPF program load failed|failed to load)", log)
    return LoadFailed(file, refused[1] if refused else "", errno, log)


def _list_maps(handle: Any) -> Iterator[tuple[str, Any]]:
    """Yield the named maps of an object, without its global sections (.rodata, .bss, .data)."""
    one = lib.bpf_object__next_map(handle, ffi.NULL)
    while one != ffi.NULL:
        if not lib.bpf_map__is_internal(one):
            yield ffi.string(lib.bpf_map__name(one)).decode(), one
        one = lib.bpf_object__next_map(handle, one)


def _tables(handle: Any) -> Iterator[tuple[str, Any, Any]]:
    """Return the name, slot array and index array of each conntrack table in an object."""
    present = dict(_list_maps(handle))
    return ((name, one, present[name + INDEX]) for name, one in present.items() if name + INDEX in present)


def _list_programs(handle: Any) -> Iterator[tuple[str, Any]]:
    one = lib.bpf_object__next_program(handle, ffi.NULL)
    while one != ffi.NULL:
        yield ffi.string(lib.bpf_program__name(one)).decode(), one
        one = lib.bpf_object__next_program(handle, one)


def _variable_names(handle: Any) -> Iterator[str]:
    index = 0
    while (name := lib.cilia_variable_name(handle, index)) != ffi.NULL:
        yield ffi.string(name).decode()
        index += 1


def read_variables(file: Path) -> dict[str, bytes]:
    """Return the initial values of the ``const volatile`` variables of an object file.

    Raises:
        LoadFailed: It isn't an object file.
    """
    variable = ffi.new("struct cilia_variable *")
    found = {}
    with _open_object(file) as handle:
        for name in _variable_names(handle):
            check_errno(lib.cilia_find_variable(handle, name.encode(), variable), f"find variable {name}")
            found[name] = bytes(ffi.buffer(variable.data, variable.size))
    return found


def read_map_names(file: Path) -> list[str]:
    """Return the names of the maps of an object file; raises LoadFailed."""
    with _open_object(file) as handle:
        return [name for name, _ in _list_maps(handle)]


def _set_variable(handle: Any, file: Path, name: str, value: int | bytes) -> None:
    variable = ffi.new("struct cilia_variable *")
    if lib.cilia_find_variable(handle, name.encode(), variable) < 0:
        raise UnknownName(file, "variable", name, _variable_names(handle))
    if isinstance(value, bytes):
        packed = value
    else:
        order = "big" if variable.is_network_order else sys.byteorder
        try:
            packed = int(value).to_bytes(variable.size, order, signed=variable.is_signed)
        except OverflowError as too_big:
            raise VariableMismatch(file, name, variable.size, value) from too_big
    if len(packed) != variable.size:
        raise VariableMismatch(file, name, variable.size, value)
    ffi.memmove(variable.data, packed, len(packed))


def _choose_programs(handle: Any, file: Path, wanted: frozenset[str] | None) -> None:
    if wanted is None:
        return
    present = dict(_list_programs(handle))
    for name in sorted(wanted - present.keys()):
        raise UnknownName(file, "program", name, present)
    for name, program in present.items():
        lib.bpf_program__set_autoload(program, name in wanted)


def _prepare_maps(handle: Any, file: Path, options: LoadOptions) -> tuple[str, ...]:
    """Set the maps' sizes and pin paths. Return the names of the pinned maps to be recreated."""
    present = dict(_list_maps(handle))
    for name, max_entries in options.max_entries.items():
        if name not in present:
            raise UnknownName(file, "map", name, present)
        check_errno(lib.bpf_map__set_max_entries(present[name], max_entries), f"set max_entries of map {name}")
    for name, slots, index in _tables(handle):
        wanted = lib.bpf_map__max_entries(slots)
        if wanted > TableLimit.MAX_SLOTS:
            raise MapMismatch(name, {"max_entries": (wanted, f"at most {TableLimit.MAX_SLOTS}")})
        check_errno(lib.bpf_map__set_max_entries(index, index_lines(plan_index(wanted))), f"size the index of {name}")
    return _pin_maps(handle, options.pin_directory, options) if options.pin_directory else ()


def _pin_maps(handle: Any, pins: Path, options: LoadOptions) -> tuple[str, ...]:
    present = {name: one for name, one in _list_maps(handle) if name not in options.private_maps}
    btf = btf_of_object(handle)
    tables = [(name, name + INDEX) for name, _, _ in _tables(handle)]
    for halves in tables:
        _unpin_partial_table([pins / name for name in halves])
    remade = set()
    for name, one in present.items():
        pin = find_pin(pins, name)
        if differences := _map_differences(pin, one, btf) if pin.name == name else {"name": (pin.name, name)}:
            if not options.migrate:
                raise MapMismatch(name, differences)
            remade.add(name)
            (pins / NEXT_PINS_DIR).mkdir(exist_ok=True)
    kernel_btf.cache_clear()  # a parsed object takes megabytes
    remade.update(*(halves for halves in tables if not remade.isdisjoint(halves)))
    for name, one in present.items():
        path = pins / NEXT_PINS_DIR / name if name in remade else pins / name
        check_errno(lib.bpf_map__set_pin_path(one, bytes(path)), f"set the pin of map {name}")
    return tuple(sorted(remade))


def _choose_header(handle: Any, file: Path, name: str, slots: Any, index: Any) -> TableHeader:
    """Pass a table's index header to the programs: the pinned header, or else a new header."""
    pin = lib.bpf_map__pin_path(index)
    pinned = read_header(Path(os.fsdecode(ffi.string(pin)))) if pin != ffi.NULL else None
    uses_hash_v2 = "has_table_hash_v3" not in _variable_names(handle)
    header = pinned or plan_index(lib.bpf_map__max_entries(slots), uses_hash_v2=uses_hash_v2)
    if uses_hash_v2 and not header.step:
        raise MapMismatch(name, {"hash": ("format version 3", "format version 2")})
    _set_variable(handle, file, name + HEADER, header.pack())
    return header


def _unpin_partial_table(halves: Iterable[Path]) -> None:
    """Unpin a table's slot array or index array if the other is missing. Neither works alone."""
    match [pin for pin in halves if pin.exists()]:
        case [alone] if open_map_info(alone).kind == MapKind.ARRAY:
            alone.unlink()
        case _:
            pass


def _map_differences(path: Path, wanted: Any, btf: Btf | None) -> dict[str, tuple[object, object]]:
    """Return how a pinned map differs from the object's. libbpf reports only "parameter
    mismatch".
    """
    try:
        pinned = open_map_info(path)
    except NotPinned:
        return {}
    wanted_info = MapInfo(
        id=pinned.id,
        kind=lib.bpf_map__type(wanted),
        key_size=lib.bpf_map__key_size(wanted),
        value_size=lib.bpf_map__value_size(wanted),
        max_entries=lib.bpf_map__max_entries(wanted),
        flags=lib.bpf_map__map_flags(wanted),
    )
    differences: dict[str, tuple[object, object]] = {
        what: (present, want)
        for what, present, want in zip(MapInfo._fields, pinned, wanted_info, strict=True)
        if present != want
    }
    types = types_of_pinned(path)
    if btf and types and not is_same_types(types, types_in_object(btf, wanted)):
        differences["layout"] = ("different", "that of the object file")
    return differences


def _duplicate_fds(handle: Any, file: Path, remade: tuple[str, ...]) -> LoadedObject:
    """Duplicate the descriptors of all programs and maps, so that they outlive libbpf's object."""
    programs = {}
    for name, one in _list_programs(handle):
        fd = lib.bpf_program__fd(one)
        if fd >= 0:  # negative if the program was not loaded
            programs[name] = Program(os.dup(fd), name)
    maps = {name: Descriptor(os.dup(lib.bpf_map__fd(one))) for name, one in _list_maps(handle)}
    return LoadedObject(file, programs, maps, remade)
