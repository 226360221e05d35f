"""A flow query: its filters, count limit and time range."""

from collections.abc import Callable
from dataclasses import dataclass

from cilia.contracts.flow_events import Flow, ObserveFlows


@dataclass(frozen=True, slots=True)
class FlowQuery:
    """Query; times are Unix times in ns, and 0 is no limit. One with a time reaches the history."""

    wanted: ObserveFlows
    number: int = 0
    """Flows of the past, counted after the filters: the latest, or with ``oldest_first`` those."""
    oldest_first: bool = False
    since_ns: int = 0
    until_ns: int = 0
    follow: bool = False
    keeps: Callable[[Flow], bool] | None = None
    """Further filter, for what agents are not asked to do."""

    @property
    def looks_back(self) -> bool:
        """Tell whether flows of the past are wanted: who only follows begins with now."""
        return bool(self.number or self.since_ns or self.oldest_first) or not self.follow

    @property
    def is_backwards(self) -> bool:
        """Tell whether the past is searched from its end."""
        return bool(self.number) and not self.oldest_first

    def spans(self, time_ns: int) -> bool:
        """Tell whether a time is wanted."""
        return self.since_ns <= time_ns <= (self.until_ns or time_ns)
