"""Remembers the deleted pod of each free address, because a lagging node may still allow that pod.

Each change appends one JSON line to a file, and the last line of an address counts. The file is
rewritten when it has grown to twice the maximum number of addresses.
"""

import logging
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from cilia.contracts.ids import NodeName
from cilia.runtime.files.disk import replace_file

log = logging.getLogger(__name__)

OWNERS_FILE: Final = "previous-owners.ndjson"
MAX_ADDRESSES: Final = 8192


class PreviousOwner(NamedTuple):
    """The labels that an address had, and the nodes that never confirmed even those."""

    labels: tuple[str, ...]
    unconfirmed: tuple[NodeName, ...]


_LINE_DECODER: Final = msgspec.json.Decoder(tuple[str, PreviousOwner | None])


class PreviousOwners:
    """The previous owners of this node's addresses. Disk errors are only logged."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._owners: dict[str, PreviousOwner] = {}
        self._lines = 0
        try:
            with file.open("rb") as lines:
                self._load(filter(bytes.strip, lines))
        except FileNotFoundError:
            pass
        except OSError as error:
            log.warning("failed to read %s: %s", file, error)

    def for_addresses(self, addresses: Iterable[str]) -> list[PreviousOwner]:
        """Return the previous owners of some addresses."""
        return [self._owners[address] for address in addresses if address in self._owners]

    def add(self, addresses: Iterable[str], owner: PreviousOwner) -> None:
        """Record a deleted pod. If it was never confirmed, the owner before it stays."""
        self._save_changes([(address, owner) for address in addresses if address and address not in self._owners])

    def remove(self, addresses: Iterable[str]) -> None:
        """Forget the previous owners of addresses whose new pod is confirmed or held."""
        self._save_changes([(address, None) for address in addresses if address in self._owners])

    def _load(self, lines: Iterable[bytes]) -> None:
        shared: dict[PreviousOwner | None, PreviousOwner | None] = {}
        for line in lines:
            try:
                address, owner = _LINE_DECODER.decode(line)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                log.warning("skipping a damaged line of %s: %s", self._file, error)
                self._lines = 2 * MAX_ADDRESSES  # the next change rewrites the file
            else:
                self._apply(address, shared.setdefault(owner, owner))

    def _apply(self, address: str, owner: PreviousOwner | None) -> None:
        self._lines += 1
        self._owners.pop(address, None)
        if owner is not None:
            self._owners[address] = owner
        if len(self._owners) > MAX_ADDRESSES:
            del self._owners[next(iter(self._owners))]

    def _save_changes(self, changes: list[tuple[str, PreviousOwner | None]]) -> None:
        for address, owner in changes:
            self._apply(address, owner)
        try:
            if changes and self._lines > 2 * MAX_ADDRESSES:
                replace_file(self._file, _encode(self._owners.items()))
                self._lines = len(self._owners)
            elif changes:
                with self._file.open("ab") as opened:
                    opened.write(_encode(changes))
        except OSError as error:
            log.warning("failed to write %s: %s", self._file, error)
            self._lines = 2 * MAX_ADDRESSES


def _encode(changes: Iterable[tuple[str, PreviousOwner | None]]) -> bytes:
    """Start each line with its newline, so that an interrupted write damages no later line."""
    return b"".join(b"\n" + msgspec.json.encode(each) for each in changes)
