"""A fake index of the nodes on which endpoints run, filled by the test."""

from collections.abc import Set
from dataclasses import dataclass

from cilia.contracts.ids import Identity, NodeName


@dataclass
class Places:
    """Places of endpoints, as the policy service counts them."""

    counts: dict[Identity, dict[NodeName, int]]

    def endpoints_on(self, node: NodeName) -> int:
        return sum(nodes.get(node, 0) for nodes in self.counts.values())

    def nodes_with(self, identities):
        yield
        return {node for identity in identities for node in self.counts.get(identity, ())}

    def on(self, node: NodeName) -> Set[Identity]:
        return {identity for identity, nodes in self.counts.items() if node in nodes}
