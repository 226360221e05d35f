"""Follows the nodes, the host policies and the host firewall's records, on every replica."""

import asyncio
import time
from collections.abc import Callable, Collection, Iterable
from typing import Final, TypeVar

from msgspec import DecodeError, json, structs

from cilia.bus import Bus
from cilia.contracts.host_policy import (
    HOST_ASSIGNMENTS,
    NO_VERSION,
    Host,
    HostAssignment,
    HostReport,
    HostState,
    is_host_version,
)
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.keys import HostKeys, Keys
from cilia.contracts.node_labels import NodeLabels, selectable_labels
from cilia.contracts.tables import Node, PolicyObject
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.concurrency.time_slice import Steps, run_sliced
from cilia.store.kvstore import Changes, Reset
from cilia.store.replica.informer import commit_step
from cilia.store.replica.live_rows import LiveRows
from cilia.table.publisher import TablePublisher
from services.policy.hosts.catalog import HOST_KINDS, OPEN, Catalog
from services.policy.hosts.node_index import NodeIndex
from services.policy.hosts.records import Assigned, Version

NO_LABELS: Final = "the labels of its Kubernetes Node have not been read yet"
UNASSIGNED: Final = "the policy component has not assigned the new host policy yet"
NO_REPORT: Final = "its agent has not reported; check that it runs"
AGENT_OFF: Final = "its agent runs without the setting host_firewall"
AWAY: Final = "its agent sends no heartbeats; the node may be open if it has rebooted"
EXPIRED: Final = "the probation ended without a report from its agent"
REPORT_DELAY_NS: Final = 5 * 10**9
"""Allowance for a late report and for the difference between clocks."""
_Write = tuple[str, bytes | None, int]
K = TypeVar("K")
V = TypeVar("V")


class HostCache:
    """The version that each node needs, and how far it has got.

    Attributes:
        needed: Each node's version by the current policies, unless it depends on unknown labels.
        edited: The nodes whose ``needed`` was last changed by a policy, and not by their labels.
        mismatched: The nodes whose agents have the opposite setting ``host_firewall``.
        revision: The etcd revision of ``names``, ``catalog``, ``needed`` and ``stored``.
        changes: Counts the steps that have changed any of them.
    """

    def __init__(self, keys: Keys, bus: Bus, *, is_enabled: bool = False) -> None:
        self._keys, self.is_enabled = keys, is_enabled
        self.table = TablePublisher(bus, HOST_ASSIGNMENTS)
        self._objects = tuple(f"{keys.policies}{kind}/" for kind in HOST_KINDS)
        self._prefixes = (*self._objects, keys.nodes, keys.node_labels, keys.stale, keys.hosts.root)
        self._nodes: dict[NodeName, Node] = {}
        self._labels: dict[NodeName, NodeLabels] = {}
        self.names: set[NodeName] = set()
        self.index, self.catalog, self.stored = NodeIndex(), Catalog(), StoredHosts(keys.hosts)
        self.needed: dict[NodeName, Version] = {}
        self.edited: set[NodeName] = set()
        self.mismatched: set[NodeName] = set()
        self._silent: set[NodeName] = set()
        """The nodes that ipam has marked as stale. An agent's restart is too short for that."""
        self._absent: set[NodeName] = set()
        self.revision = self.epoch = self.changes = 0
        self.changed = Broadcast()
        self.live_rows = LiveRows((keys.hosts.root,), lambda: self.stored.values)

    async def apply(
        self, step: Reset | Changes, policy_of: Callable[[str], PolicyObject | None], epoch: int
    ) -> Collection[NodeName]:
        """Apply a step of etcd's watch. Return the nodes whose records it has changed."""
        writes, is_reset = self._writes_in(step), isinstance(step, Reset)
        mismatched = set(self.mismatched if writes else ())
        index, catalog = (NodeIndex(), Catalog()) if is_reset else (self.index, self.catalog)
        if is_reset:
            self._nodes, self._labels, self.mismatched = {}, {}, set()
        names, stale = await run_sliced(self._read_nodes(writes, index, set() if is_reset else self.names))
        keys = (self._keys.object_key(key) for key, _, _ in writes if key.startswith(self._objects))
        if self.is_enabled and catalog.is_affected_by(objects := {key: policy_of(key) for key in keys}):
            catalog, stale = await asyncio.to_thread(catalog.changed, objects), stale | names
        needed = await run_sliced(catalog.versions_of(index, stale & names)) if stale else {}
        # Nothing below awaits, so other tasks see the state of exactly one revision.
        touched = set(self.stored.reports if is_reset else ())
        moved = {node for node in stale if needed.get(node) != self.needed.get(node)}
        self.edited -= moved
        if catalog is not self.catalog:
            self.edited |= moved & needed.keys() & self.needed.keys()
        if is_reset:
            self.stored, self.needed = StoredHosts(self._keys.hosts), {}
        for node in stale - needed.keys():
            self.needed.pop(node, None)
        self.needed |= needed
        self.names, self.index, self.catalog, self.revision, self.epoch = names, index, catalog, step.revision, epoch
        records = [each for each in writes if each[0].startswith(self._keys.hosts.root)]
        touched.update(filter(None, (self.stored.put(*each) for each in records)))
        switched = mismatched ^ self.mismatched if writes else set()
        touched |= switched & self.stored.reports.keys()
        commit_step(self.table, {node: self.stored.row(node, epoch) for node in touched}, step, epoch)
        if self._read_absence(writes, is_reset=is_reset) or stale or records or is_reset or switched:
            self.changes += 1
            self.changed.notify()
        return touched

    def _read_absence(self, writes: list[_Write], *, is_reset: bool) -> bool:
        """Note which agents are away. Return True if that has changed."""
        if is_reset:
            self._silent, self._absent = set(), set()
        has_changed = False
        for key, value, _ in writes:
            node = NodeName(key.rpartition("/")[2])
            if key.startswith(self._keys.stale):
                nodes, is_away = self._silent, value is not None
            else:
                nodes, is_away = self._absent, node in self._nodes and self._nodes[node].is_absent
            if is_away != (node in nodes):
                nodes ^= {node}
                has_changed = True
        return has_changed

    def _writes_in(self, step: Reset | Changes) -> list[_Write]:
        if isinstance(step, Reset):
            return [(each.key, each.value, each.mod_revision) for at in self._prefixes for each in step.below(at)]
        events = (each for each in step.events if each.key.startswith(self._prefixes))
        return [(each.key, None if each.removed else each.record.value, each.revision) for each in events]

    def _read_nodes(
        self, writes: list[_Write], index: NodeIndex, names: set[NodeName]
    ) -> Steps[tuple[set[NodeName], set[NodeName]]]:
        """Update the index. Return all nodes, and those that are new, relabelled or removed."""
        relabelled, exists = set[NodeName](), dict[NodeName, bool]()
        for key, value, _ in writes:
            node = NodeName(key.rpartition("/")[2])
            if key.startswith(self._keys.nodes):
                decode_into(self._nodes, node, value, Node)
                exists[node] = value is not None and not (node in self._nodes and self._nodes[node].runs_cilium)
                if not exists[node]:
                    self._nodes.pop(node, None)
                self.mismatched.discard(node)
                if node in self._nodes and self._nodes[node].has_host_firewall != self.is_enabled:
                    self.mismatched.add(node)
                if not self.is_enabled:  # labels and their index would only take memory
                    self._nodes.clear()
            elif self.is_enabled and key.startswith(self._keys.node_labels):
                decode_into(self._labels, node, value, NodeLabels)
            else:
                continue
            labels = selectable_labels(self._nodes[node], self._labels.get(node)) if node in self._nodes else None
            if labels != index.labels.get(node):
                index.put(node, labels)
                relabelled.add(node)
            yield
        toggled = {node for node, is_there in exists.items() if is_there != (node in names)}
        return names ^ toggled if toggled else names, relabelled | toggled

    def find_damaged(self, node: NodeName) -> str:
        """Return a damaged policy in a node's version. The node then keeps that version."""
        assigned = self.stored.assigned.get(node) if self.catalog.damaged else None
        version = (self.stored.content(assigned.row.wanted) if assigned else None) or OPEN
        return min(self.catalog.damaged.intersection(version.policies), default="")

    def is_assigned(self, node: NodeName) -> bool:
        """Return True unless the leader still has to assign the version that a node needs."""
        needed, assigned = self.needed.get(node), self.stored.assigned.get(node)
        if needed is None or assigned is None:
            return needed is None or (needed == OPEN and node not in self.stored.reports)
        is_current = assigned.epoch == self.epoch and self.stored.content(assigned.row.wanted) == needed
        return is_current or bool(self.find_damaged(node))

    def enforced(self, node: NodeName) -> Identity:
        """Return the version that decides a node's traffic, according to its latest report."""
        report = None if self._is_agent_off(node) else self.stored.reports.get(node)
        return Host(node, report.state, None, report.wanted, report.confirmed).enforced if report else NO_VERSION

    def _is_agent_off(self, node: NodeName) -> bool:
        """Return True if a node's report is void, because its agent has the firewall off."""
        return self.is_enabled and node in self.mismatched

    def describe(self, node: NodeName) -> Host:
        """Return the state of a node's host firewall."""
        assigned, report = self.stored.assigned.get(node), self.stored.reports.get(node)
        row, (state, reason) = assigned.row if assigned else HostAssignment(NO_VERSION, 0, 0), self._state_of(node)
        is_undecided = state in (HostState.PENDING, HostState.PROBATION)
        return Host(
            node,
            state,
            self.index.labels.get(node),
            row.wanted,
            report.confirmed if report else NO_VERSION,
            reason,
            report.deadline_ns if report and state is HostState.PROBATION else 0,
            is_undecided and row.needs_author and not row.author_confirmed,
            (self.stored.content(row.wanted) or OPEN).policies,
        )

    def _state_of(self, node: NodeName) -> tuple[HostState, str]:
        if self._is_agent_off(node):
            return (HostState.OPEN, "") if self.needed.get(node) == OPEN else (HostState.SUSPENDED, AGENT_OFF)
        if node not in self.needed:
            return (HostState.PENDING, NO_LABELS) if node in self.names else (HostState.OPEN, "")
        if damaged := self.find_damaged(node):
            return HostState.PENDING, f"the stored policy {damaged} is damaged; apply it again or delete it"
        return self._reported_state_of(node) if self.is_assigned(node) else (HostState.PENDING, UNASSIGNED)

    def _reported_state_of(self, node: NodeName) -> tuple[HostState, str]:
        assigned, report = self.stored.assigned.get(node), self.stored.reports.get(node)
        if assigned is None or not (assigned.row.wanted or (report and self.is_enabled)):
            return HostState.OPEN, ""
        if report is None or not (assigned.is_answered_by(report) or report.state is HostState.SUSPENDED):
            return HostState.PENDING, NO_REPORT
        if not assigned.row.wanted and not self.enforced(node):
            return HostState.OPEN, ""
        if report.state is HostState.PROBATION and 0 < report.deadline_ns < time.time_ns() - REPORT_DELAY_NS:
            return HostState.ROLLED_BACK, EXPIRED
        is_unknown = report.state is HostState.CONFIRMED and (node in self._silent or node in self._absent)
        return (HostState.UNKNOWN, AWAY) if is_unknown else (report.state, report.reason)


def decode_into(rows: dict[K, V], key: K, value: bytes | None, kind: type[V]) -> None:
    """Store a value. An unreadable one counts as deleted, so that its writer replaces it."""
    try:
        rows[key] = json.decode(value or b"", type=kind)
    except (DecodeError, UnicodeDecodeError):
        rows.pop(key, None)


class StoredHosts:
    """Versions, assignments and reports."""

    def __init__(self, keys: HostKeys) -> None:
        self.keys = keys
        self.values: dict[str, bytes] = {}
        """All keys, to write them back after a restore."""
        self.documents: dict[str, PolicyObject] = {}
        self.versions: dict[Identity, Version] = {}
        self.assigned: dict[NodeName, Assigned] = {}
        self.reports: dict[NodeName, HostReport] = {}
        self.users: dict[Identity, set[NodeName]] = {}
        """The nodes that want each version, or may have confirmed it."""
        self.containing: dict[str, set[Identity]] = {}
        """The versions that contain each policy, by its key."""
        self.head_revision = 0
        self.manual_revision = 0
        """Revision of a change that needs confirmation and is not assigned yet; otherwise 0."""

    def put(self, key: str, value: bytes | None, revision: int) -> NodeName | None:
        """Apply a write or a deletion (None). Return the node that it concerns, if any."""
        keys, name = self.keys, key.rpartition("/")[2]
        self.values.pop(key, None)
        if value is not None:
            self.values[key] = value
        if key.startswith((keys.assignments, keys.reports)):
            self._put_node(NodeName(name), key, value)
            return NodeName(name)
        if key.startswith(keys.documents):
            decode_into(self.documents, name, value, PolicyObject)
        elif key.startswith(keys.versions) and name.isdecimal() and is_host_version(int(name)):
            self._put_version(Identity(int(name)), value)
        elif key == keys.head:
            self.head_revision = 0 if value is None else revision
        elif key == keys.manual:
            self.manual_revision = 0 if value is None else revision
        return None

    def _put_version(self, number: Identity, value: bytes | None) -> None:
        for key in set(self.versions.get(number, Version()).policies):
            self.containing[key].remove(number)
            if not self.containing[key]:
                del self.containing[key]
        decode_into(self.versions, number, value, Version)
        for key in self.versions.get(number, Version()).policies:
            self.containing.setdefault(key, set()).add(number)

    def _put_node(self, node: NodeName, key: str, value: bytes | None) -> None:
        for number in self.versions_of(node):
            self.users[number].remove(node)
            if not self.users[number]:
                del self.users[number]
        if key.startswith(self.keys.reports):
            decode_into(self.reports, node, value, HostReport)
        else:
            decode_into(self.assigned, node, value, Assigned)
        for number in self.versions_of(node):
            self.users.setdefault(number, set()).add(node)

    def versions_of(self, node: NodeName) -> set[Identity]:
        """Return the versions that must stay resolved for a node."""
        assigned, report = self.assigned.get(node), self.reports.get(node)
        found = {report.confirmed, report.wanted} if report else set[Identity]()
        if assigned and not assigned.is_answered_by(report):
            found.update((assigned.row.wanted, *assigned.earlier))
        return found - {NO_VERSION}

    def nodes_with(self, subjects: Iterable[Identity]) -> set[NodeName]:
        """Return the nodes that may enforce one of some versions. Other subjects are ignored."""
        return set[NodeName]().union(*filter(None, map(self.users.get, subjects)))

    def content(self, number: Identity) -> Version | None:
        """Return a version's content, or None if it is unknown."""
        return self.versions.get(number) if number else Version()

    def row(self, node: NodeName, epoch: int) -> HostAssignment | None:
        """Return the row that a node's agent receives."""
        assigned, report = self.assigned.get(node), self.reports.get(node)
        if assigned is None or assigned.epoch != epoch:
            return None
        return structs.replace(assigned.row, reported=report.checksum if report else 0)
