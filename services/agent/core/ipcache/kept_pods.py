"""Remembers the ipcache entries of the pods of absent nodes, which have no rows. No I/O."""

from collections.abc import Iterable, Mapping

from cilia.contracts.identities import Reserved, is_pod
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.tables import Node
from services.agent.base.address import HOST_BITS, Prefix
from services.agent.core.ipcache.blocks import BlockOwners
from services.agent.core.ipcache.location import Location


class KeptPods:
    """The kept entries. Each method that changes them returns the affected addresses.

    Attributes:
        by_node: The entries of each absent node, by address.
        closed: Absent nodes with whose pods all traffic is dropped.
    """

    def __init__(self, blocks: BlockOwners) -> None:
        self._blocks = blocks
        self.by_node: dict[NodeName, dict[int, Location]] = {}
        self.closed: set[NodeName] = set()

    def node_at(self, address: int) -> NodeName | None:
        """Return the absent node in whose block an address lies, if any."""
        node = self._blocks.around(Prefix(address)) if self.by_node else None
        return node if node in self.by_node else None

    def keep(self, rows: Iterable[Node], entries: Mapping[Prefix, Location]) -> list[int]:
        """Keep the pods that the kernel's entries have in the blocks of some nodes."""
        found: dict[NodeName, dict[int, Location]] = {row.name: {} for row in rows}
        for prefix, entry in entries.items():
            is_selected = entry.identity != Reserved.POD and is_pod(Identity(entry.identity))
            if is_selected and prefix.length == HOST_BITS and (node := self._blocks.around(prefix)) and node in found:
                found[node][prefix.address] = entry
        changed = [address for node, pods in found.items() for address in (*self.by_node.get(node, ()), *pods)]
        self.by_node |= found
        return changed

    def release(self, node: NodeName) -> Iterable[int]:
        """Forget a node that has returned or was deleted."""
        self.closed.discard(node)
        return self.by_node.pop(node, {})
