"""A flow query: its filters, count limit and time range."""

from collections.abc import Callable
from dataclasses import dataclass

from cilia.contracts.flow_events import Flow, ObserveFlows


@dataclass(frozen=True, slots=True)
class FlowQuery:
    """A query for flows.

    Times are Unix times in ns, and 0 means no limit. A query with a time limit also searches the
    stored history.
    """

    wanted: ObserveFlows
    number: int = 0
    """Number of matching past flows to return: the latest, or the oldest with ``oldest_first``."""
    oldest_first: bool = False
    since_ns: int = 0
    until_ns: int = 0
    follow: bool = False
    keeps: Callable[[Flow], object] | None = None
    """An additional filter in the relay, for conditions that agents do not evaluate."""

    @property
    def includes_past(self) -> bool:
        """Whether the query includes past flows. A query with only ``follow`` starts now."""
        return bool(self.number or self.since_ns or self.oldest_first) or not self.follow

    @property
    def is_backwards(self) -> bool:
        """Whether past flows are searched from the newest to the oldest."""
        return bool(self.number) and not self.oldest_first

    def spans(self, time_ns: int) -> bool:
        """Return True if a time is within the query's range."""
        return self.since_ns <= time_ns <= (self.until_ns or time_ns)
