"""Tells a client that follows live flows about lost flows and the availability of nodes. No I/O.

Losses are summed per node, and each change of a node's state is reported once.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from typing import Final

from cilia.contracts.flow_events import FlowBatch
from cilia.contracts.ids import NodeName
from cilia.flows.relay.notifications import Loss, LossCause, NodeChange, NodeState

BUSY_REPORTS: Final = 3
"""Number of reports for which a node stays busy after a refusal. Agents repeat it every second."""


class LossTracker:
    """Tracks the losses and node states of one live stream.

    Args:
        nodes: The nodes that exist when the stream starts.
        missed: The nodes that were already reported as unavailable. Each stays unavailable until it
            sends a batch, or until it becomes stale and then recovers.
    """

    def __init__(self, nodes: Collection[NodeName], missed: Collection[NodeName]) -> None:
        self._reported = dict.fromkeys(nodes, NodeState.CONNECTED) | dict.fromkeys(missed, NodeState.UNAVAILABLE)
        self._missed = set(missed)
        self._busy: dict[NodeName, int] = {}
        self._losses = Counter[tuple[NodeName, LossCause]]()

    def record_batch(self, batch: FlowBatch) -> None:
        """Record a batch's loss counts, and whether its agent refused the observer."""
        self._missed.discard(batch.node)
        self._busy[batch.node] = BUSY_REPORTS * batch.is_refused
        counts = {LossCause.LOST: batch.lost, LossCause.LIMITED: batch.limited, LossCause.SKIPPED: batch.skipped}
        self._losses.update({(batch.node, cause): count for cause, count in counts.items() if count > 0})

    def changes(self, nodes: Collection[NodeName], silent: Collection[NodeName]) -> Iterator[NodeChange]:
        """Yield the changes of node states since the previous call."""
        self._missed.difference_update(silent)
        self._busy = {node: left - 1 for node, left in self._busy.items() if left}
        unhealthy = dict.fromkeys(self._busy, NodeState.BUSY) | dict.fromkeys(
            (*silent, *self._missed), NodeState.UNAVAILABLE
        )
        states = {node: unhealthy.get(node, NodeState.CONNECTED) for node in (*nodes, *self._busy)}
        if states != self._reported:
            news = (dict.fromkeys(self._reported, NodeState.GONE) | states).items() - self._reported.items()
            self._reported = states
            for state in NodeState:
                if named := sorted(node for node, each in news if each is state):
                    yield NodeChange(state, tuple(named))

    def losses(self) -> list[Loss]:
        """Return the losses since the previous call."""
        losses, self._losses = self._losses, Counter()
        return [Loss(node, cause, count) for (node, cause), count in losses.items()]
