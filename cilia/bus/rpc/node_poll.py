"""Asks agents repeatedly until each confirms a change, and keeps the reasons of the others."""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.calls import Q, R
from cilia.contracts.ids import NodeName
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import Failure, Refused

RESPONSE_SECONDS: Final = 3.0
MAX_REASONS: Final = 5
NO_RESPONSE: Final = "the agent has not confirmed the change"


class NodePoll:
    """The progress of one wait.

    Attributes:
        late: The nodes that have not confirmed, each with its latest reason.
    """

    def __init__(self) -> None:
        self.late: dict[NodeName, str] = {}

    async def run(
        self, fanout: Fanout[Q, R], nodes: Iterable[NodeName], find_obstacle: Callable[[NodeName, R | Refused], str]
    ) -> None:
        """Ask each node until its response has no obstacle. The caller must set a timeout."""

        def report(node: NodeName, outcome: R | Failure) -> None:
            if isinstance(outcome, Refused) or not isinstance(outcome, Failure):
                self.late[node] = find_obstacle(node, outcome)
                if not self.late[node]:
                    del self.late[node]

        self.late, backoff = dict.fromkeys(nodes, NO_RESPONSE), Backoff(0.02, 0.5)
        while self.late:
            await fanout.stream(list(self.late), RESPONSE_SECONDS, report)
            if self.late:
                await backoff.sleep()


def summarize_reasons(reasons: Mapping[NodeName, str]) -> tuple[str, ...]:
    """Return the first few distinct reasons, each with the nodes that give it."""
    groups: dict[str, list[NodeName]] = {}
    for node, reason in sorted(reasons.items()):
        if reason != NO_RESPONSE:
            groups.setdefault(reason, []).append(node)
    return tuple(
        f"{first}{f' and {len(others):,} more' if others else ''}: {reason}"
        for reason, (first, *others) in list(groups.items())[:MAX_REASONS]
    )
