"""Gives tests access to one conntrack table, through bpf/tests/table.c and the agent's code."""

import struct
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any, Final

from cilia.abi import maps
from cilia.abi.codec import MapLayout
from cilia.abi.enums import TableLimit
from cilia.abi.kinds import INDEX
from cilia.abi.structs import CT_ENTRY, TABLE_HEADER, TABLE_LINE, CtEntry, TableHeader
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.objects import LoadedObject, LoadOptions, load
from cilia.kernel.datapath.raw_map import RawMap

REPLACES, EVICTS = 1, 2
BLANK: Final = CtEntry.unpack(bytes(CT_ENTRY.size))
LAYOUTS: Final[dict[int, MapLayout[Any, CtEntry]]] = {4: maps.CT4, 6: maps.CT6}
WORD: Final = 1 << 32


class Flows:
    """Table of one family. Keys are numbers, and of entries the cookie counts."""

    def __init__(self, objects: LoadedObject, family: int) -> None:
        self.objects, self.family = objects, family
        self.agent: Map[Any, CtEntry] = objects.map(LAYOUTS[family])

    def key(self, number: int) -> bytes:
        low, high = number % WORD, number // WORD
        return struct.pack("=Q", low).ljust(self.agent.key_bytes - 8, b"\0") + struct.pack("=Q", high)

    def run(self, program: str, number: int, *, cookie: int = 1, flags: int = 0, idle: int = 0) -> int:
        """Have a program do its work; return the cookie that it found, or its errno."""
        order = struct.pack("=4I40s", self.family, flags, idle, cookie, self.key(number))
        return self.objects.program(program).test_run(bytes(14) + order).retval

    def put(self, number: int, cookie: int = 1) -> None:
        self.agent.update_bytes(self.key(number), BLANK._replace(cookie=cookie).pack())

    def get(self, number: int) -> int:
        found = self.agent.lookup_bytes(self.key(number))
        return CtEntry.unpack(found).cookie if found else 0

    def held(self) -> dict[bytes, int]:
        """Return the cookie of each key, of which none is there twice."""
        pairs = [(bytes(key), CtEntry.unpack(value).cookie) for key, value in self.agent.pairs()]
        assert len(dict(pairs)) == len(pairs)
        return dict(pairs)

    def index(self) -> tuple[TableHeader, memoryview]:
        name = self.agent.name + INDEX
        with RawMap(self.objects.map_fd(name), name) as index:
            lines = index.dump()[1]
        return TableHeader.unpack(lines[: TABLE_HEADER.size]), lines

    def check_slots(self) -> None:
        """Assert that each slot is free, in a hand or named by a cell, and only one of these."""
        (header, lines), size = self.index(), TABLE_LINE.size
        cells = lines[size : header.first_bits * size].cast("I")
        bits = int.from_bytes(lines[header.first_bits * size : header.first_hand * size], "little")
        taken = [cell % TableLimit.MAX_SLOTS for cell in cells if cell]
        for spare, word in struct.iter_unpack("=QI52x", lines[header.first_hand * size :]):
            taken += (word * 64 + bit for bit in range(64) if spare >> bit & 1)
        assert sorted(taken) == [slot for slot in range(self.agent.info.max_entries) if bits >> slot & 1]

    def colliding(self) -> Iterator[int]:
        """Yield numbers whose keys have the first set."""
        header, _ = self.index()
        for number in count(1):
            halves = memoryview(self.key(number)).cast("I")
            keyed = [(half + secret) % WORD for half, secret in zip(halves, header.secret, strict=False)]
            total = sum(low * high for low, high in zip(keyed[::2], keyed[1::2], strict=True)) % WORD**2
            total = total * 0x9E37_79B9_7F4A_7C15 % WORD**2
            if (total ^ total >> 32) * 0xC2B2_AE3D_27D4_EB4F % WORD**2 // WORD * header.sets < WORD:
                yield number


@contextmanager
def flows(file: Path, slots: int, family: int = 4, pins: Path | None = None) -> Iterator[Flows]:
    """Load the programs over tables of so many slots."""
    sizes = {layout.name: slots for layout in LAYOUTS.values()}
    with load(file, LoadOptions(max_entries=sizes, pin_directory=pins)) as objects:
        made = Flows(objects, family)
        with made.agent:
            yield made
