"""Remembers on disk what a control plane needs to recognise and repair a loss of etcd's data.

That is the newest checkpoint, the names of the nodes, and the sources of imported state. The files
are not synced, because they protect BPF maps, which a crash of the machine also destroys.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Iterable, Mapping, Set, Sized
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from cilia.bus.rpc.calls import Calls
from cilia.contracts import recovery
from cilia.contracts.ids import REVISIONS, NodeName, history_of
from cilia.contracts.messages import Empty
from cilia.contracts.policies import POLICY_NAMES, NamePolicies
from cilia.contracts.recovery import AskRecovery, Checkpoint, ListSources, NodeRecovery, Sources
from cilia.contracts.tables import ONE_SHARD, Node
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.files.disk import read_or_set_aside, replace_file
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.subsystem import Subsystem
from services.agent.core.node.subsystem import NodeSubsystem

log = logging.getLogger(__name__)

T = TypeVar("T")
CHECKPOINT_FILE: Final = "checkpoint.json"
SOURCES_FILE: Final = "sources.json"
MIN_INTERVAL_SECONDS: Final = 0.25
"""Minimum interval between two writes, and between two verifications."""
CLUSTER_SAVES_PER_SECOND: Final = 1000
"""Limit for all agents together. One saved checkpoint is enough to reveal a restored etcd."""
REQUEST_SECONDS: Final = 2.0


class _SavedState(Struct, frozen=True):
    sources: tuple[str, ...] = ()
    nodes: frozenset[NodeName] = frozenset()
    nodes_revision: int = 0


class RecoverySubsystem(Subsystem):
    """The agent's part in a recovery (docs/internals/recovery.md).

    Args:
        published: For each kind of the node's state, a check that the control plane has it.
    """

    def __init__(
        self, directory: Path, node: NodeSubsystem, pods: Sized, published: Mapping[str, Callable[[], bool]]
    ) -> None:
        self._pods = pods
        self._directory, self._node, self._bus, self._published = directory, node, node.bus, published
        self._bus.checkpoint = self._offered = _read(directory / CHECKPOINT_FILE, Checkpoint)
        self._known = _read(directory / SOURCES_FILE, _SavedState)
        self._bus.known_nodes = len(self._known.nodes)  # if all agents start at once, the table is late
        self._on_cilium: set[NodeName] = set()
        """Nodes without an agent, for which no recovery must wait."""
        self._shares_names = False
        """The nodes' names are the table's strings, not copies that were read from the file."""
        self._unsaved, self._unverified = Wakeup(), Wakeup()
        self._urgent = Wakeup()
        """Set when more than the checkpoint's revision is unsaved."""
        self._bus.on_checkpoint = self._on_beacon
        self._bus.on_reconnect(self._unverified.set)
        node.nodes_changed.subscribe(self._feed_nodes)
        node.comparison_due.subscribe(lambda _: self._unverified.set())

    def loops(self) -> dict[str, Loop]:
        """Return the loops that verify and save."""
        return {"checkpoint": self._verify_checkpoint, "memory": self._save}

    def calls(self) -> Calls:
        """Return the calls of ipam's leader."""
        return {
            **recovery.AGENT_RECOVERY.handled_by(self._report),
            **recovery.AGENT_RECOVERY_SOURCES.handled_by(self._receive_sources),
        }

    def _on_beacon(self, offered: Checkpoint) -> None:
        """Take a beacon's checkpoint. After a replica's start, first have the old one verified."""
        own = self._bus.checkpoint
        if history_of(offered.revision) > history_of(own.revision):
            self._rejoin_if_restored(history_of(offered.revision))
        elif own.start not in ("", offered.start):
            self._offered = offered
            self._unverified.set()
            return
        self._advance_checkpoint(offered)

    def _advance_checkpoint(self, checkpoint: Checkpoint) -> None:
        if checkpoint.revision > self._bus.checkpoint.revision:
            if checkpoint.start != self._bus.checkpoint.start:
                self._urgent.set()
            self._bus.checkpoint = checkpoint
            self._unsaved.set()

    def _rejoin_if_restored(self, history: int) -> None:
        if not self._node.registration.matches_etcd_history(history * REVISIONS):
            self._node.registration.reregister()

    async def _verify_checkpoint(self) -> None:
        request = ListSources(self._node.registration.node)
        backoff = Backoff(MIN_INTERVAL_SECONDS, REQUEST_SECONDS)
        while True:
            await self._unverified.wait()
            offered = self._offered
            try:
                self._set_sources((await self._bus.call(recovery.IPAM_SOURCES, request, timeout=REQUEST_SECONDS)).names)
            except (Refused, Unavailable) as error:
                log.debug("failed to verify that etcd has lost no data, will retry after a beacon: %s", error)
                with suppress(Refused, Unavailable):  # any request makes policy verify the checkpoint
                    await self._bus.call(POLICY_NAMES.decoded_as(Empty), NamePolicies(()), timeout=REQUEST_SECONDS)
            else:
                self._advance_checkpoint(offered)
                backoff.reset()
            await backoff.sleep()

    async def _receive_sources(self, sources: Sources) -> Empty:
        """Take a list from ipam's leader. One that may come from a restored etcd only adds."""
        own = self._bus.checkpoint
        is_verified = (sources.history, sources.start) == (history_of(own.revision), own.start)
        kept = () if is_verified else self._known.sources
        self._set_sources(tuple(sorted({*kept, *(sources.names or ())})))
        return Empty()

    def _set_sources(self, names: tuple[str, ...] | None) -> None:
        if names is not None and names != self._known.sources:
            self._known = replace(self._known, sources=names)
            self._urgent.set()
            self._unsaved.set()

    def _feed_nodes(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        self._on_cilium.difference_update(upserts, removes)
        self._on_cilium.update(name for name, row in upserts.items() if row.runs_cilium)
        tables, known = self._node.tables, self._known.nodes
        if tables.node_feed.has_more:
            return
        rows = tables.nodes.rows(ONE_SHARD)
        names: Set[NodeName] = rows.keys() - self._on_cilium if self._on_cilium else rows.keys()
        if names != known:
            self._known = replace(self._known, nodes=frozenset(names), nodes_revision=tables.nodes.sequence(ONE_SHARD))
            self._urgent.set()
            self._unsaved.set()
        elif not self._shares_names:
            self._known = replace(self._known, nodes=frozenset(rows))
        self._shares_names = True

    async def _report(self, request: AskRecovery) -> NodeRecovery:
        self._rejoin_if_restored(request.history)
        registration, known = self._node.registration, self._known
        if request.was_deleted:
            registration.has_unheld_pods(True)
        if registration.is_registered:
            missing = " and ".join(name for name, is_done in self._published.items() if not is_done())
            pending = missing and f"its agent has not published its {missing}"
        elif len(self._pods) or (known.nodes and not registration.matches_etcd_history(request.history * REVISIONS)):
            pending = f"its agent has not registered: {registration.last_error or 'in progress'}"
        else:
            pending = ""  # a new or rebooted node may need the tables to complete its registration
        nodes = tuple(sorted(known.nodes)) if request.with_nodes else ()
        return NodeRecovery(pending, known.sources, known.nodes_revision, nodes)

    async def _save(self) -> None:
        saved, has_failed = dict[str, object](), False
        while True:
            await self._unsaved.wait()
            try:
                for name, value in ((CHECKPOINT_FILE, self._bus.checkpoint), (SOURCES_FILE, self._known)):
                    if saved.get(name) is not value:
                        await asyncio.to_thread(replace_file, self._directory / name, msgspec.json.encode(value))
                        saved[name], has_failed = value, False
            except OSError as error:
                if not has_failed:
                    log.warning("failed to save the agent's checkpoint, will retry: %s", error)
                has_failed = True
            await asyncio.sleep(MIN_INTERVAL_SECONDS)
            if (longer := len(self._known.nodes) / CLUSTER_SAVES_PER_SECOND - MIN_INTERVAL_SECONDS) > 0:
                await self._urgent.wait(random.uniform(0.5, 1.5) * longer)


def _read(path: Path, kind: type[T]) -> T:
    return read_or_set_aside(path, msgspec.json.Decoder(kind).decode) or kind()
