"""Holds back the data read from a remote cluster until that cluster marks it as complete. No I/O.

The remote etcd may have been wiped or restored from a backup, and may still be being refilled. The
remote cluster signals completeness by writing a heartbeat key (the *pulse*). A heartbeat that
already exists could come from the backup, so this module waits for a new one, and then applies all
data in one step. Valid records thus never disappear temporarily, and records from a backup never
replace newer ones.
"""

from dataclasses import dataclass, field
from typing import Final

import msgspec

from cilia.contracts.mesh import Pulse
from cilia.runtime.errors import Failure
from services.mesh.imports.admission import Rows
from services.mesh.imports.bounds import ImportBounds
from services.mesh.imports.quota import memory_cost
from services.mesh.imports.rows import MAX_VALUE_BYTES, OVERSIZED

MEMBERSHIP: Final = "membership"
HEARTBEAT_KEY: Final = "pulse"


class ExportTooLarge(Failure):
    """A remote cluster's export exceeds the memory limit."""

    def __init__(self, max_bytes: int) -> None:
        super().__init__(
            f"the cluster's exported state needs more than {max_bytes:,} bytes of memory; "
            "raise the mesh component's setting most_bytes"
        )


@dataclass(slots=True)
class Step:
    """Changes that lead from one revision of an export to another."""

    is_whole: bool = False
    """The step is a full snapshot, so rows that it does not contain are removed."""
    rows: Rows = field(default_factory=dict)
    held_bytes: int = 0

    def add(self, key: str, value: bytes | None) -> None:
        """Add a later change."""
        if key in self.rows:
            self.held_bytes -= memory_cost(key, self.rows.pop(key))
        if value is not None or not self.is_whole:
            self.rows[key] = value
            self.held_bytes += memory_cost(key, value)


class SyncBuffer:
    """Buffers an export's rows, from the initial list on, until a pulse confirms them."""

    def __init__(self, bounds: ImportBounds, max_bytes: int) -> None:
        self._bounds = bounds
        self._max_bytes = max_bytes
        self._step = Step(is_whole=True)
        self._has_membership = self._has_pulsed = self._is_proven = False
        self.contradiction = ""
        """How the exported membership differs from the one at connection time; empty if it
        agrees.
        """

    def add(self, key: str, value: bytes | None, *, is_listed: bool = False) -> None:
        """Add a listed row, or a later change.

        Raises:
            Overflow: The buffered rows exceed the memory limit.
        """
        if value is not None and len(value) > MAX_VALUE_BYTES:
            value = OVERSIZED
        if key == MEMBERSHIP:
            self._has_membership = value is not None
            self.contradiction = "" if value is None else self._bounds.describe_mismatch(value)
        elif key == HEARTBEAT_KEY:
            self._has_pulsed = self._is_proven = not is_listed and _is_heartbeat(value)
        else:
            self._step.add(key, value)
            if self._step.held_bytes > self._max_bytes:
                raise ExportTooLarge(self._max_bytes)

    def end_revision(self) -> tuple[Step | None, bool]:
        """Return the confirmed changes, if any, and whether this revision had a valid pulse."""
        self._is_proven &= self._has_membership and not self.contradiction
        has_pulsed, self._has_pulsed = self._has_pulsed and self._is_proven, False
        if not self._is_proven or not (self._step.rows or self._step.is_whole):
            return None, has_pulsed
        step, self._step = self._step, Step()
        return step, has_pulsed


def _is_heartbeat(value: bytes | None) -> bool:
    try:
        msgspec.json.decode(value or b"", type=Pulse)
    except (ValueError, RecursionError):
        return False
    return True
