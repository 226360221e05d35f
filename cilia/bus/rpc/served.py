"""Records the calls that each connection serves, with their counters, for service discovery."""

from dataclasses import dataclass
from weakref import WeakKeyDictionary

from cilia.bus import Bus
from cilia.contracts.messages import Problem


@dataclass(slots=True, eq=False)
class ServedCall:
    """One subscription to the requests of a call."""

    name: str
    subject: str
    queue: str
    requests: int = 0
    errors: int = 0
    last_error: str = ""
    processing_ns: int = 0

    def count(self, problem: Problem | None, processing_ns: int = 0) -> None:
        """Count a request that was answered."""
        self.requests += 1
        self.processing_ns += processing_ns
        if problem is not None:
            self.errors += 1
            self.last_error = problem.code.value


_served: "WeakKeyDictionary[Bus, set[ServedCall]]" = WeakKeyDictionary()


def served_calls(bus: Bus) -> set[ServedCall]:
    """Return the calls that a connection serves now. :mod:`~.calls` maintains the set."""
    return _served.setdefault(bus, set())
