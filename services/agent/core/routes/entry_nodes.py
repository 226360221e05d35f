"""Maintains cilia_entry_nodes, the BPF map of nodes at which external Service traffic can arrive.

A node that receives an ICMP error about an unknown flow copies it to these nodes, because one of
them may have the flow. See bpf/lib/pipeline/error_copy.h.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from cilia.abi import maps
from cilia.abi.enums import EntryNodeLimit
from cilia.abi.structs import EntryNode
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import parse_packed
from services.agent.base.config import Config
from services.agent.base.datapath.drift.reconciled import ReconciledDrift
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.maptable import MapTable
from services.agent.base.reconcile.plan import Plan
from services.agent.base.reconcile.reconciler import Reconciler
from services.agent.base.subsystem import Subsystem
from services.agent.core.node.subsystem import NodeSubsystem

MAX_NODES: Final = int(EntryNodeLimit.MAX_ENTRY_NODES)


class EntryNodes:
    """The desired entries by index. Beyond the limit, the lowest addresses are listed. No I/O.

    Args:
        networks: IPv4 networks that contain the entry nodes; empty: every node is one.
    """

    def __init__(self, node: NodeName, networks: Iterable[str]) -> None:
        self._node = node
        self._networks = [*map(IPv4Network, networks)]
        self._nodes: dict[NodeName, bytes] = {}
        """The IPv4 and the IPv6 address of each node, joined."""
        self._sorted: list[bytes] = []
        self._is_stale = False
        self.desired: dict[int, EntryNode] = {}

    def feed(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Apply changes of the nodes table."""
        for name in (*removes, *upserts):
            row, new = upserts.get(name), None
            if row is not None and name != self._node and not row.runs_cilium and self._is_selected(row):
                new = parse_packed(row.ipv4) + parse_packed(row.ipv6 or "::")
            if (old := self._nodes.get(name)) == new:
                continue
            if old:
                del self._nodes[name], self._sorted[bisect_left(self._sorted, old)]
            if new:
                self._nodes[name] = new
                insort(self._sorted, new)
            self._is_stale |= any(bisect_left(self._sorted, each) < MAX_NODES for each in (old, new) if each)

    def take_changes(self) -> Iterable[int]:
        """Update ``desired``, and return the indexes that may have changed since the last call."""
        if not self._is_stale:
            return ()
        self._is_stale = False
        before, chosen = len(self.desired), [EntryNode(each[:16], each[16:], 0) for each in self._sorted[:MAX_NODES]]
        self.desired.clear()
        self.desired.update(enumerate(chosen))
        if chosen:
            self.desired[0] = chosen[0]._replace(total=len(chosen))
        return range(max(before, len(chosen)))

    def _is_selected(self, row: Node) -> bool:
        return not self._networks or any(IPv4Address(row.ipv4) in each for each in self._networks)


class EntryNodeSubsystem(Subsystem):
    """Keeps cilia_entry_nodes in sync with the nodes table."""

    def __init__(self, config: Config, kernel: Kernel, node: NodeSubsystem) -> None:
        self._nodes = EntryNodes(config.node, config.balancer.entry_networks)
        self._map = MapTable[int, EntryNode, int, EntryNode](
            kernel.objects,
            maps.ENTRY_NODES,
            pack_key=int,
            pack_value=lambda entry: entry,
            unpack=lambda index, entry: (index, entry),
        )
        self.own(self._map)
        plan = Plan(self._nodes.desired, self._map.read())
        self._progress = node.tables.node_feed
        self._reconciler = Reconciler(
            "entry node",
            plan,
            self._map,
            self._take_changes,
            batch=MAX_NODES,
            wait_complete=self._progress.wait_complete,
        )
        self._drift = ReconciledDrift(
            "entry nodes", self._reconciler, self._map.read, kernel.readers.run, describe="entry {}".format, state=_ipv4
        )
        node.nodes_changed.subscribe(self._on_nodes_change)
        kernel.drift_checks.add("entry nodes", self._drift.check_drift)

    def loops(self) -> dict[str, Loop]:
        """Return the loops that write and prune."""
        return {"entry nodes": self._reconciler.run, "entry nodes prune": self._reconciler.prune}

    def errors(self) -> Iterable[str]:
        """Return why entries are missing."""
        return (self._reconciler.last_error,)

    def _take_changes(self) -> Iterable[int]:
        """Hold back changes during a partial delivery, which would shorten the list on restart."""
        return () if self._progress.has_more else self._nodes.take_changes()

    def _on_nodes_change(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        self._nodes.feed(upserts, removes)
        self._reconciler.wake()


def _ipv4(entry: EntryNode) -> str:
    return str(IPv4Address(entry.ipv4[-4:]))
