"""The loop behind ``--wait``: asks until a change is confirmed, and keeps the reasons why not."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from itertools import islice
from typing import Final

from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.calls import Q, R
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Problem
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import Failure, Refused

MAX_WAIT_SECONDS: Final = 60.0
RESPONSE_SECONDS: Final = 3.0
MAX_REASONS: Final = 5
NO_RESPONSE: Final = "the agent has not confirmed the change"


def wait_seconds(requested: float) -> float:
    """Return the time for which a component waits on behalf of a client."""
    return min(max(requested, 0.0), MAX_WAIT_SECONDS)


async def poll_until(is_done: Callable[[], Awaitable[bool]], *, max_delay_seconds: float = 0.5) -> None:
    """Repeat an attempt, with growing delays, until it succeeds. The caller must set a timeout."""
    backoff = Backoff(0.02, max_delay_seconds)
    while not await is_done():
        await backoff.sleep()


async def collect_responses(fanout: Fanout[Q, R], nodes: Iterable[str], timeout: float) -> dict[str, R]:
    """Ask each node once, and leave out those that refuse or do not respond."""
    outcomes = await fanout.gather(map(NodeName, nodes), timeout)
    return {node: each for node, each in outcomes.items() if not isinstance(each, Failure)}


class NodePoll:
    """The progress of one wait. The caller of its coroutines must set a timeout.

    Attributes:
        late: The nodes that have not confirmed, each with its latest reason.
    """

    def __init__(self) -> None:
        self.late: dict[NodeName, str] = {}
        self._obstacles: tuple[str, ...] = ()

    @property
    def reasons(self) -> tuple[str, ...]:
        """The first few reasons why the wait has not ended."""
        return self._obstacles + summarize_reasons(self.late)

    async def run(
        self,
        fanout: Fanout[Q, R],
        nodes: Iterable[NodeName],
        find_obstacle: Callable[[NodeName, R], str],
        describe_refusal: Callable[[Problem], str] = lambda problem: problem.message,
    ) -> None:
        """Ask each node until its response has no obstacle."""

        def report(node: NodeName, outcome: R | Failure) -> None:
            if isinstance(outcome, Refused):
                self.late[node] = describe_refusal(outcome.problem)
            elif not isinstance(outcome, Failure):
                self.late[node] = find_obstacle(node, outcome)
                if not self.late[node]:
                    del self.late[node]

        async def ask() -> bool:
            await fanout.stream(list(self.late), RESPONSE_SECONDS, report)
            return not self.late

        self.late = dict.fromkeys(nodes, NO_RESPONSE)
        await poll_until(ask)

    async def wait_until_clear(self, find_obstacles: Callable[[], Awaitable[Iterable[str]]]) -> None:
        """Wait until a check finds none of the obstacles that belong to no single node."""

        async def check() -> bool:
            self._obstacles = tuple(islice(await find_obstacles(), MAX_REASONS))
            return not self._obstacles

        await poll_until(check, max_delay_seconds=0.25)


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
