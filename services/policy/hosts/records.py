"""The host firewall's records in etcd, and the engine's events for stored versions. No I/O.

Their keys are :class:`cilia.contracts.keys.HostKeys`.
"""

from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass
from itertools import count

from cilia.contracts.host_policy import HOST_VERSIONS, HostAssignment, HostReport, Part, version_digest
from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyObject, Row
from cilia.model.policy.engine.events import HostVersionPut
from cilia.model.policy.engine.hosts import inline_groups
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.stored.host_versions import select_specs
from cilia.model.policy.stored.recovery import load_policy


class Version(Row, frozen=True, cache_hash=True):
    """The content of a host version. That of an open node has no parts."""

    parts: tuple[Part, ...] = ()
    audit: bool = False

    @property
    def policies(self) -> tuple[str, ...]:
        """The keys of its policies, without the CIDR groups."""
        return tuple(each.key for each in self.parts if each.specs)

    @property
    def digest(self) -> bytes:
        """The hash that identifies it."""
        return version_digest(self.parts, audit=self.audit)

    def pick_number(self, taken: Container[Identity]) -> Identity:
        """Return a hash of the content, so that a lost etcd gives it the same number again."""
        first = int.from_bytes(self.digest)
        numbers = (Identity(HOST_VERSIONS[each % len(HOST_VERSIONS)]) for each in count(first))
        return next(each for each in numbers if each not in taken)


class Assigned(Row, frozen=True):
    """A node's assignment as it is stored."""

    row: HostAssignment
    epoch: int
    """The row is published only in this epoch, because one from a backup could open the node."""
    earlier: tuple[Identity, ...] = ()
    """Versions that the node may have confirmed, until it has reported on this assignment."""

    def is_answered_by(self, report: HostReport | None) -> bool:
        """Return True if a report refers to this assignment."""
        return report is not None and (report.wanted, report.attempt) == (self.row.wanted, self.row.attempt)


@dataclass(frozen=True, slots=True)
class DocumentEvent:
    """The copy of a policy or a CIDR group was stored, or was deleted (None)."""

    digest: str
    row: PolicyObject | None


@dataclass(frozen=True, slots=True)
class VersionEvent:
    """A host version was stored, or was deleted (None)."""

    number: Identity
    version: Version | None


class VersionContents:
    """The parsed policies of versions. Versions with the same part share one policy object."""

    def __init__(self, documents: Mapping[str, PolicyObject] | None = None) -> None:
        self._parsed = {digest: load_policy(row).policy for digest, row in (documents or {}).items()}
        self._versions: dict[Identity, Version] = {}
        self._built: dict[tuple[Part, ...], Policy] = {}
        self._stale: set[Identity] = set()
        self._changed: set[str] = set()

    def put(self, event: DocumentEvent | VersionEvent) -> None:
        """Record a change, for the next :meth:`take`."""
        if isinstance(event, DocumentEvent):
            self._changed.add(event.digest)
            self._parsed.pop(event.digest, None)
            if event.row:
                self._parsed[event.digest] = load_policy(event.row).policy
        else:
            self._stale.add(event.number)
            self._versions.pop(event.number, None)
            if event.version:
                self._versions[event.number] = event.version

    def take(self) -> Iterator[HostVersionPut]:
        """Yield the events of the versions that have changed."""
        if self._changed:
            self._built = {parts: each for parts, each in self._built.items() if not self._has_changed(parts)}
            self._stale.update(number for number, each in self._versions.items() if self._has_changed(each.parts))
            self._changed.clear()
        while self._stale:
            number = self._stale.pop()
            yield self.build(number, self._versions.get(number, Version()))

    def _has_changed(self, parts: tuple[Part, ...]) -> bool:
        return any(each.digest in self._changed for each in parts)

    def build(self, number: Identity, version: Version) -> HostVersionPut:
        """Return a version's event. If a copy is missing, the whole version is unknown."""
        if not all(each.digest in self._parsed for each in version.parts):
            return HostVersionPut(number)
        groups = tuple(each for each in version.parts if not each.specs)
        policies = tuple(self._policy_of(each, groups) for each in version.parts if each.specs)
        return HostVersionPut(number, policies, version.audit, version.digest)

    def _policy_of(self, part: Part, groups: tuple[Part, ...]) -> Policy:
        if (inputs := (part, *groups)) not in self._built:
            named = [*filter(None, (self._parsed[each.digest].group for each in groups))]
            self._built[inputs] = inline_groups(select_specs(self._parsed[part.digest], part.specs), named)
        return self._built[inputs]
