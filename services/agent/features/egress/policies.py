"""Subscribes to the egress gateway policies, and passes them to the other egress subsystems.

The policies are also saved in a file. An agent that restarts without the control plane can
therefore still probe gateways and announce addresses.
"""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import msgspec

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls
from cilia.contracts.egress import (
    AGENT_EGRESS,
    EGRESS,
    EGRESS_NODES,
    AskEgress,
    EgressPolicy,
    EgressStatus,
    ServedGroup,
    UsedGroup,
)
from cilia.contracts.tables import ONE_SHARD
from cilia.model.egress.matching import Selection, select
from cilia.runtime.concurrency.notify import Signal, Wakeup, finishes_within
from cilia.runtime.files.disk import read_or_set_aside, replace_file
from cilia.runtime.process.lifecycle import Loop
from cilia.table.subscriber import TableSubscriber
from services.agent.base.subsystem import Subsystem
from services.agent.features.egress.saved import policies_file

RETRY_SECONDS: Final = 5.0
SEQUENCE_SECONDS: Final = 0.5
"""How long a request waits for the sequence that it names."""


@dataclass
class EgressReport:
    """Collects the fields of :class:`EgressStatus` from the egress subsystems."""

    obstacles: list[str] = field(default_factory=list)
    served: dict[int, ServedGroup] = field(default_factory=dict)
    used: dict[int, UsedGroup] = field(default_factory=dict)
    unannounced: dict[int, str] = field(default_factory=dict)
    endpoints: int = 0
    held: tuple[str, ...] = ()
    doubts: dict[int, str] = field(default_factory=dict)


class _Saved(msgspec.Struct, frozen=True):
    policies: dict[str, EgressPolicy] = {}
    node_labels: dict[str, str] | None = None


class EgressPolicies(Subsystem):
    """The node's view of the egress gateway policies.

    Attributes:
        is_known: The policies come from the table or the file. Until then, leave the maps alone.
        is_complete: They come from the table, and none is missing. Until then, a new pod must not
            be classified.
        changed: Emitted after each change of the policies, the node's labels or those two flags,
            including once for the file. It is emitted only while ``is_known``.
        reporting: Each subsystem adds its state, and an obstacle while it has unapplied changes.
    """

    def __init__(self, bus: Bus, node: str, state_directory: str) -> None:
        self.changed, self.reporting = Signal[[]](), Signal[EgressReport]()
        self._node, self._file = node, policies_file(state_directory)
        self._table = TableSubscriber(bus, EGRESS, [ONE_SHARD], is_optional=True)
        self._labels = TableSubscriber(bus, EGRESS_NODES, [node], is_optional=True)
        saved = read_or_set_aside(self._file, msgspec.json.Decoder(_Saved).decode)
        self._state, self.is_known, self.is_complete = saved or _Saved(), saved is not None, False
        self._cause = "the loadbalancer component has not sent the egress gateway policies"
        self._unsaved, self._disk_error = Wakeup(), ""

    @property
    def policies(self) -> Mapping[str, EgressPolicy]:
        """The policies by name. None of them is ``unknown``."""
        return self._state.policies

    def select(self, labels: Iterable[str], pod: str) -> tuple[Selection, ...]:
        """Return the policies that select the local pod ``namespace/name``."""
        return select(self.policies.values(), labels, self._state.node_labels, pod)

    def loops(self) -> dict[str, Loop]:
        """Return the loops of the tables and of the file."""
        return {
            "table egress": self._subscribe,
            "feed egress": partial(self._watch, self._table),
            "feed egress-nodes": partial(self._watch, self._labels),
            "save egress": self._save,
        }

    def calls(self) -> Calls:
        """Return the call that reports the node's state."""
        return AGENT_EGRESS.handled_by(self._report)

    def warnings(self) -> Iterable[str]:
        """Return why the policies are incomplete or not saved."""
        return self._describe_incomplete(), self._disk_error

    def _describe_incomplete(self) -> str:
        return "" if self.is_complete else f"new pods cannot leave the cluster, because {self._cause}"

    async def _report(self, request: AskEgress) -> EgressStatus:
        report = EgressReport()
        if not await finishes_within(SEQUENCE_SECONDS, self._table.wait_sequence(ONE_SHARD, request.sequence)):
            report.obstacles.append("the agent has not received the egress gateway policies")
        self._update()
        self.reporting.emit(report)
        obstacles = tuple(filter(None, (self._describe_incomplete(), *report.obstacles)))
        return EgressStatus(
            obstacles,
            report.served,
            report.used,
            report.unannounced,
            report.endpoints,
            held=report.held,
            doubts=report.doubts,
        )

    async def _subscribe(self) -> None:
        if self.is_known:
            self.changed.emit()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._labels.run())
            await self._table.run()

    async def _watch(self, table: TableSubscriber[str, Any]) -> None:
        await table.wait_complete()
        self._update()
        async for _ in table.changes():
            self._update()

    def _update(self) -> None:
        if not (self._table.complete and self._labels.complete):
            return
        rows = self._table.rows(ONE_SHARD)
        usable = {name: self.policies.get(name, row) if row.unknown else row for name, row in rows.items()}
        self._cause = min((row.unknown for row in usable.values() if row.unknown), default="")
        if self._cause and not self.is_known:  # the maps may still have that policy
            return
        own = self._labels.rows(self._node).get(self._node)
        state = _Saved(
            {name: row for name, row in usable.items() if not row.unknown},
            own.labels if own else self._state.node_labels,
        )
        if (state, not self._cause) != (self._state, self.is_complete):
            self._state, self.is_known, self.is_complete = state, True, not self._cause
            self._write_file()
            self.changed.emit()

    def _write_file(self) -> None:
        """Save before the maps change, so that a restart never programs older policies."""
        try:
            replace_file(self._file, msgspec.json.encode(self._state))
            self._disk_error = ""
        except OSError as error:
            self._disk_error = f"failed to save the egress gateway policies, will retry: {error}"
            self._unsaved.set()
            with suppress(OSError):
                self._file.unlink()

    async def _save(self) -> None:
        while True:
            await self._unsaved.wait()
            await asyncio.sleep(RETRY_SECONDS)
            self._write_file()
