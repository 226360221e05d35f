"""In-memory copy of the host firewall's records in etcd. No I/O."""

from collections.abc import Iterable
from typing import TypeVar

from msgspec import DecodeError, json, structs

from cilia.contracts.host_policy import NO_VERSION, HostAssignment, HostReport, is_host_version
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.keys import HostKeys
from cilia.contracts.tables import PolicyObject
from services.policy.hosts.records import Assigned, Version

K = TypeVar("K")
V = TypeVar("V")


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
