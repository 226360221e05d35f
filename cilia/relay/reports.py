"""Sums a live stream's lost flows, and reports each change of a node's state once. No I/O."""

from collections import Counter
from collections.abc import Collection, Iterator
from typing import Final

from cilia.contracts.flow_events import FlowBatch
from cilia.contracts.ids import NodeName
from cilia.relay.notices import Loss, LossCause, NodeNotice, NodeState

BUSY_REPORTS: Final = 3
"""Reports for which a refusal counts; an agent repeats it each second."""


class Reports:
    """Reports of one stream.

    Args:
        nodes: Those that there are at its beginning.
        missed: Those of them that its reader was told to be away. They are until they are heard
            of, or are said to have returned.
    """

    def __init__(self, nodes: Collection[NodeName], missed: Collection[NodeName]) -> None:
        self._told = dict.fromkeys(nodes, NodeState.CONNECTED) | dict.fromkeys(missed, NodeState.UNAVAILABLE)
        self._missed = set(missed)
        self._busy: dict[NodeName, int] = {}
        self._losses = Counter[tuple[NodeName, LossCause]]()

    def hear(self, batch: FlowBatch) -> None:
        """Note what a batch tells beside flows."""
        self._missed.discard(batch.node)
        self._busy[batch.node] = BUSY_REPORTS * batch.is_refused
        counts = {LossCause.LOST: batch.lost, LossCause.LIMITED: batch.limited, LossCause.SKIPPED: batch.skipped}
        self._losses.update({(batch.node, cause): count for cause, count in counts.items() if count > 0})

    def changes(self, nodes: Collection[NodeName], silent: Collection[NodeName]) -> Iterator[NodeNotice]:
        """Yield what has changed since the last time."""
        self._missed.difference_update(silent)
        self._busy = {node: left - 1 for node, left in self._busy.items() if left}
        ailing = dict.fromkeys(self._busy, NodeState.BUSY) | dict.fromkeys(
            (*silent, *self._missed), NodeState.UNAVAILABLE
        )
        states = {node: ailing.get(node, NodeState.CONNECTED) for node in (*nodes, *self._busy)}
        if states != self._told:
            news = (dict.fromkeys(self._told, NodeState.GONE) | states).items() - self._told.items()
            self._told = states
            for state in NodeState:
                if named := sorted(node for node, each in news if each is state):
                    yield NodeNotice(state, tuple(named))

    def losses(self) -> list[Loss]:
        """Return what was lost since the last time."""
        losses, self._losses = self._losses, Counter()
        return [Loss(node, cause, count) for (node, cause), count in losses.items()]
