"""Tracks which version of each shared peer set the nodes have applied. No I/O.

A shared peer set is a list of peer identities that the policies of several pods can refer to,
instead of each repeating it. Only the agents' acknowledgements show which nodes use a set. A
newly started replica has missed some acknowledgements, so it waits for every node once.
"""

from collections.abc import Mapping

from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.shared_sets import is_shared_set
from services.policy.realisation.sequences import Subjects


class SharedSetVersions:
    """The sequences of the shared sets, by node."""

    def __init__(self) -> None:
        self.nodes: dict[NodeName, dict[Identity, Revision]] = {}
        self.unknown: set[NodeName] = set()
        """Nodes that may have sets from before this replica started."""

    @property
    def candidates(self) -> set[NodeName]:
        """The nodes that have or may have any set."""
        return self.unknown.union(self.nodes)

    def forget(self, node: NodeName) -> None:
        """Remove a node that has no endpoints."""
        self.nodes.pop(node, None)
        self.unknown.discard(node)

    def acknowledge(self, node: NodeName, sequences: Mapping[Identity, Revision]) -> None:
        """Record the sets in an acknowledgement. Sequence 0 means that the node has dropped one."""
        if is_shared_set(max(sequences, default=0)):
            self.unknown.discard(node)
            held = self.nodes.pop(node, {}) | {each: sequences[each] for each in filter(is_shared_set, sequences)}
            if held := {number: sequence for number, sequence in held.items() if sequence}:
                self.nodes[node] = held

    def record_confirmed(self, node: NodeName, revision: Revision) -> None:
        """Record that all sets of a node have reached a revision."""
        self.acknowledge(node, {number: max(each, revision) for number, each in self.nodes.get(node, {}).items()})

    def is_behind(self, node: NodeName, changed: Subjects, revision: Revision) -> bool:
        """Return True if a node may have one of some sets at an earlier revision."""
        if node in self.unknown:
            return is_shared_set(changed.highest)
        return any(each < revision and number in changed for number, each in self.nodes.get(node, {}).items())
