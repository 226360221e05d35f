"""Finds out from the agents which nodes and sources exist, after etcd has lost data."""

from collections.abc import Collection
from typing import Final

from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.ids import NodeName
from cilia.contracts.names import is_label, is_text
from cilia.contracts.recovery import AGENT_RECOVERY, AskRecovery, NodeRecovery
from cilia.runtime.errors import Refused, Unavailable

RESPONSE_SECONDS: Final = 2.0
DELETION_QUORUM: Final = 3
"""Number of agents that must agree that a node was deleted, so that no single one decides it."""
NO_RESPONSE: Final = "its agent does not respond"


class RecoveryPoller:
    """Polls the agents until each has published its state in a history of etcd.

    The newest list of nodes that any agent has decides which silent nodes are awaited, because a
    backup lacks new nodes and contains removed ones.

    Attributes:
        sources: The sources that the agents remember.
    """

    def __init__(self, bus: Bus, history: int) -> None:
        self._bus, self._history = bus, history
        self.sources: set[str] = set()
        self._newest = NodeRecovery()
        self._answers: dict[NodeName, str] = {}
        self._revisions: dict[NodeName, int] = {}

    @property
    def published(self) -> set[NodeName]:
        """The nodes that have published their state."""
        return {node for node, pending in self._answers.items() if not pending}

    async def poll(self, registered: Collection[NodeName]) -> dict[NodeName, str]:
        """Ask the nodes that are not done. Return those that are awaited, each with the reason."""
        due = [each for each in sorted({*registered, *self._newest.nodes}) if self._answers.get(each, NO_RESPONSE)]
        outcomes = await Fanout(self._bus, AGENT_RECOVERY, AskRecovery(self._history)).gather(due, RESPONSE_SECONDS)
        responses = {node: each for node, each in outcomes.items() if isinstance(each, NodeRecovery)}
        for node in due:
            self._answers.pop(node, None)
        for node, response in sorted(responses.items(), key=lambda each: -each[1].nodes_revision):
            self.sources.update(filter(is_text, response.sources))
            if response.nodes_revision > self._newest.nodes_revision:
                listed = await self._poll_node(node, with_nodes=True)
                self._newest = NodeRecovery("", (), listed.nodes_revision, tuple(filter(is_label, listed.nodes)))
            self._answers[node], self._revisions[node] = response.pending, response.nodes_revision
        awaited = {*(self._newest.nodes or registered), *self._answers}
        return {each: reason for each in sorted(awaited) if (reason := self._answers.get(each, NO_RESPONSE))}

    async def rejoin_nodes(self, registered: Collection[NodeName], skipped: Collection[NodeName]) -> list[NodeName]:
        """Have the deleted nodes that respond rejoin. Return the silent deleted or skipped ones.

        Raises:
            Refused, Unavailable: An agent has stopped responding. The next poll asks it again.
        """
        unlisted = set(registered).difference(self._newest.nodes or registered)
        candidates = (each for each in self._answers if self._revisions.get(each))
        witnesses = sorted(candidates, key=self._revisions.__getitem__)[-DELETION_QUORUM:]
        for witness in witnesses if unlisted else ():
            unlisted -= set((await self._poll_node(witness, with_nodes=True)).nodes) - {witness}
        for node in sorted(unlisted.intersection(self._answers, self._revisions)):
            await self._poll_node(node, was_deleted=True)
        return sorted(unlisted.union(skipped).intersection(registered).difference(self._answers))

    async def _poll_node(self, node: NodeName, **options: bool) -> NodeRecovery:
        request = AskRecovery(self._history, **options)
        try:
            return await self._bus.call_node(node, AGENT_RECOVERY, request, timeout=RESPONSE_SECONDS)
        except (Refused, Unavailable):
            self._answers.pop(node, None)
            raise
