"""Remembers the addresses whose traffic is encrypted, so that a restore of etcd uncovers none.

A restored or emptied etcd may lack a node, a pool or a remote cluster that still exists. Traffic to
its addresses would leave in clear text, like traffic to the world. Such *lost* addresses therefore
stay covered, until their table lists them again, the ipam component reports their node as deleted,
or the user repeats ``cilia encrypt enable``.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from cilia.contracts.ids import history_of
from cilia.runtime.files.disk import read_or_set_aside, replace_file, sync_files
from services.agent.base.address import prefix

COVERAGE_FILE: Final = "encrypted-addresses.json"


class TableSnapshot(NamedTuple):
    """The EncryptedKind of each address or CIDR in a complete table, and the table's sequence."""

    entries: Mapping[str, int]
    sequence: int


class Coverage(msgspec.Struct, frozen=True):
    """The addresses of one table, with their EncryptedKind."""

    listed: dict[str, int] = {}
    sequence: int = 0
    lost: dict[str, int] = {}
    lost_ns: int = 0
    """An order after this Unix time in ns releases the lost addresses."""

    @property
    def entries(self) -> dict[str, int]:
        """All covered addresses."""
        return self.lost | self.listed

    def updated_from(self, listing: TableSnapshot | None, *, ordered_ns: int, now_ns: int) -> "Coverage":
        """Return the coverage for a table's current rows; None stands for an incomplete table."""
        listed, sequence = listing or (self.listed, self.sequence)
        is_restored = history_of(sequence) != history_of(self.sequence) or sequence < self.sequence
        lost, lost_ns = ({} if ordered_ns > self.lost_ns else self.lost), self.lost_ns
        if is_restored:
            lost, lost_ns = lost | self.listed, max(now_ns, ordered_ns)
        elif listed == self.listed:
            sequence = self.sequence  # saves a write to the disk
        lost = {name: kind for name, kind in lost.items() if name not in listed}
        return Coverage(dict(listed), sequence, lost, lost_ns)


def read_coverage(state_directory: str) -> dict[str, Coverage]:
    """Return the saved coverage by table; nothing if the file is missing or damaged."""

    def decode(data: bytes) -> dict[str, Coverage]:
        tables = msgspec.json.decode(data, type=dict[str, Coverage])
        for name in (name for each in tables.values() for name in each.entries):
            prefix(name)
        return tables

    return read_or_set_aside(Path(state_directory) / COVERAGE_FILE, decode) or {}


def write_coverage(state_directory: str, tables: Mapping[str, Coverage]) -> None:
    """Save the coverage, and block until the disk has it."""
    path = Path(state_directory) / COVERAGE_FILE
    replace_file(path, msgspec.json.encode(tables))
    sync_files([path])
