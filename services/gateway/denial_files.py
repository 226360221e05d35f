"""Writes the files in which Envoy looks up a client's denied backends.

Each group has one file with its backends. A client's file is named after its address, and is a hard
link to its group's file. A new pod therefore costs one link, and no change in Envoy.
"""

import shutil
from collections.abc import Collection, Mapping
from pathlib import Path

import msgspec

from cilia.envoy.gateway_link import DeniedBackends, EntryKey, EntryKind
from services.gateway.resources.denials import CLIENTS_DIRECTORY, INVERTED


class DenialFiles:
    """The files of one replica. No Envoy may be running when this is created."""

    def __init__(self, directory: Path) -> None:
        self._clients = directory / CLIENTS_DIRECTORY
        self._groups = self._clients.with_name("groups")
        shutil.rmtree(self._clients.parent, ignore_errors=True)

    def write(self, entries: Mapping[EntryKey, bytes], changed: Collection[EntryKey]) -> None:
        """Bring the files of some entries up to date. Raises OSError."""
        groups = [name for kind, name in changed if kind == EntryKind.DENIED]
        clients = [name for kind, name in changed if kind == EntryKind.CLIENT]
        if not groups and not clients:
            return
        self._clients.mkdir(parents=True, exist_ok=True)
        self._groups.mkdir(exist_ok=True)
        draft = self._clients.with_name("draft")
        for name in groups:
            draft.unlink(missing_ok=True)
            if value := entries.get((EntryKind.DENIED, name)):
                denied = msgspec.msgpack.decode(value, type=DeniedBackends)
                draft.write_text(" ".join((INVERTED * denied.is_inverted, *denied.backends, "")))
                draft.replace(self._groups / name)
            else:
                (self._groups / name).unlink(missing_ok=True)
        for address in clients:
            draft.unlink(missing_ok=True)
            if group := entries.get((EntryKind.CLIENT, address)):
                draft.hardlink_to(self._groups / group.decode())
                draft.replace(self._clients / address)
            else:
                (self._clients / address).unlink(missing_ok=True)
