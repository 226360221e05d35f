"""Tracks whether the nodes' host firewalls know the latest identities. No I/O."""

from collections.abc import Iterator, Mapping

from cilia.contracts.host_policy import is_host_version
from cilia.contracts.ids import Identity, NodeName, Revision
from services.policy.realisation.sequences import Subjects


class HostSequences:
    """The host version that each node enforces, and the sequence that it has acknowledged."""

    def __init__(self) -> None:
        self._versions: dict[NodeName, Identity] = {}
        self._sequences: dict[NodeName, int] = {}

    def put(self, node: NodeName, version: Identity, revision: int) -> None:
        """Record a node's version (0: none). It has to acknowledge only later revisions."""
        if not version:
            self._versions.pop(node, None)
            self._sequences.pop(node, None)
        elif self._versions.get(node) != version:
            self._versions[node], self._sequences[node] = version, max(revision, self._sequences.get(node, 0))

    def acknowledge(self, node: NodeName, sequences: Mapping[Identity, Revision]) -> None:
        """Record an acknowledgement."""
        if node in self._versions:
            self._sequences[node] = max(
                (self._sequences[node], *(sequences[each] for each in filter(is_host_version, sequences)))
            )

    def is_behind(self, node: NodeName, changed: Subjects, revision: Revision) -> bool:
        """Return True if a node's version lacks the change of some subjects at a revision."""
        return self._sequences.get(node, revision) < revision and self._versions[node] in changed

    def find_behind(self, changed: Subjects, revision: Revision) -> Iterator[NodeName]:
        """Yield all nodes for which :meth:`is_behind` holds."""
        if self._versions and any(map(is_host_version, changed)):
            yield from (node for node in self._versions if self.is_behind(node, changed, revision))
