"""The host firewall's records in etcd (:class:`cilia.contracts.keys.HostKeys`)."""

from collections.abc import Container
from itertools import count

from cilia.contracts.host_policy import HOST_VERSIONS, HostAssignment, HostReport, Part, version_digest
from cilia.contracts.ids import Identity
from cilia.contracts.tables import Row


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
