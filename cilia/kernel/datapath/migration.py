"""Migrates pinned maps to a new layout or size under traffic, without a gap in enforcement.

::

    pins/NAME             the active maps
    pins/next/NAME        maps being filled; no attached program uses them
                          if found at startup: deleted
    pins/switching/NAME   filled maps whose programs are being attached
                          if found at startup: completed and made active

    load        creates the changed maps under next
    copy        copies the entries, while the old programs still write to the old maps
    commit      renames next to switching; after this, a restart completes the migration
    (attach)    the caller replaces the programs; the new ones already know the flows
    finish      copies what the old programs wrote meanwhile, and replaces the old pins

A conntrack table consists of two maps, its entries and their hash index, which are filled together.
Pins are moved in name order, so the index moves directly after the entries.
"""

import logging
import shutil
from collections.abc import Collection
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from cilia.abi.kinds import INDEX
from cilia.kernel.datapath.errors import CannotMigrate
from cilia.kernel.datapath.format_1 import find_pin, with_current_names
from cilia.kernel.datapath.objects import NEXT_PINS_DIR, LoadedObject
from cilia.kernel.datapath.table import open_raw
from cilia.kernel.datapath.transfer import Transfer

log = logging.getLogger(__name__)

COMMIT_MARKER: Final = "switching"
MAP_PREFIX: Final = "cilia_"
"""Name prefix of Cilia's maps, which distinguishes them from links in the same directory."""


def recover(pins: Path) -> None:
    """Undo or complete a migration that a previous process left unfinished. Call before loading."""
    shutil.rmtree(pins / NEXT_PINS_DIR, ignore_errors=True)
    switching = pins / COMMIT_MARKER
    if not switching.is_dir():
        return
    for made in sorted(switching.iterdir()):
        missing = 0
        if (pins / made.name).exists() and not made.name.endswith(INDEX):
            with ExitStack() as stack:
                missing = _make_transfer(pins / made.name, made, stack).insert_missing()
        made.rename(pins / made.name)
        log.warning("map %s: completed an interrupted migration; %d entries copied", made.name, missing)
    switching.rmdir()


class Migration:
    """Migrates the maps that the loader recreated because their layout, size or name changed."""

    def __init__(self, objects: LoadedObject, pins: Path) -> None:
        self._objects = objects
        self._pins = pins
        self._stack = ExitStack()
        self._transfers: list[Transfer] = []

    def copy(self) -> None:
        """Fill the new maps. On failure they are deleted, and the old maps stay in use.

        Raises:
            CannotMigrate, MapFull: An entry does not fit into a new map.
        """
        try:
            for name in (name for name in self._objects.remade if not name.endswith(INDEX)):
                transfer = _make_transfer(find_pin(self._pins, name), self._pins / NEXT_PINS_DIR / name, self._stack)
                copied = transfer.copy()
                self._transfers.append(transfer)
                log.info("migrating map %s to a new layout or size: %d entries copied", name, copied)
            for transfer in self._transfers:
                transfer.catch_up()
        except Exception:
            self.close()
            shutil.rmtree(self._pins / NEXT_PINS_DIR, ignore_errors=True)
            raise

    def commit(self) -> None:
        """Mark the migration so that a restart completes it. Call just before attaching
        programs.
        """
        if self._transfers:
            (self._pins / NEXT_PINS_DIR).rename(self._pins / COMMIT_MARKER)

    def finish(self, kept: Collection[str] = ()) -> None:
        """Copy the latest changes, move the pins, and unpin maps that the object no longer has.

        Args:
            kept: Maps of other objects, which stay pinned.
        """
        for transfer in self._transfers:
            transfer.catch_up()
        for name in sorted(self._objects.remade):
            (self._pins / COMMIT_MARKER / name).rename(self._pins / name)
        if self._transfers:
            (self._pins / COMMIT_MARKER).rmdir()
        for pin in self._pins.glob(f"{MAP_PREFIX}*"):
            if pin.name not in self._objects.maps and pin.name not in kept:
                pin.unlink()
        self.close()

    def close(self) -> None:
        """Close the descriptors of the old and the new maps."""
        self._transfers.clear()
        self._stack.close()


def _make_transfer(old: Path, new: Path, stack: ExitStack) -> Transfer:
    maps = [stack.enter_context(open_raw(path)) for path in (old, new)]
    types = [one.types for one in maps]
    if types[0] is None or types[1] is None:
        raise CannotMigrate(old.name, "the existing map was created without BTF, so its fields are unknown")
    key, value = map(with_current_names, types[0])
    return Transfer(maps[0], maps[1], (key, value), types[1])
