"""Queues policy changes until they are written to the BPF maps, groups the identities whose
policies must change together, and measures the time until the kernel enforces a change. No I/O.
"""

import time
from collections.abc import Callable, Iterable

from cilia.contracts.ids import Identity
from cilia.contracts.shared_sets import is_shared_set
from cilia.runtime.diagnostics.metrics import Histogram
from cilia.runtime.diagnostics.telemetry import traceparent


class PendingGroups:
    """Groups of identities. Each is activated atomically, so no flow sees half of a change."""

    def __init__(self) -> None:
        self._groups: list[set[Identity]] = []

    def add(self, identities: Iterable[Identity]) -> None:
        """Add identities that changed together. Groups that overlap are merged.

        Each shared set is a group of its own, because identities wait until it is written.
        """
        group = set(identities)
        sets = set(filter(is_shared_set, group))
        for number in sets:
            self._merge({number})
        self._merge(group - sets)

    def _merge(self, group: set[Identity]) -> None:
        apart = []
        for each in self._groups:
            if each.isdisjoint(group):
                apart.append(each)
            else:
                group |= each
        if group:
            self._groups = [*apart, group]

    def contains_any(self, identities: Iterable[Identity]) -> bool:
        """Return True if any of these identities is pending."""
        requested = set(identities)
        return not all(requested.isdisjoint(group) for group in self._groups)

    def take(self, is_free: Callable[[Identity], bool]) -> set[Identity]:
        """Remove and return the groups whose identities are all free. ``is_free`` may add more."""
        free = {each: is_free(each) for group in self._groups for each in group}
        groups, self._groups, ready = self._groups, [], set[Identity]()
        for group in groups:
            if all(map(free.get, group)):
                ready |= group
            else:
                self._groups.append(group)
        return ready


class PolicyDelays:
    """The arrival times of pending policy changes, and a histogram of their delays."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._arrivals: dict[Identity, float] = {}
        self.histogram = Histogram()

    def begin(self, identity: Identity) -> None:
        """Record the arrival of a policy change, unless an earlier one is still pending."""
        self._arrivals.setdefault(identity, self._clock())

    def end(self, identities: Iterable[Identity]) -> None:
        """Record the delay of a batch's oldest change, with the current span as the exemplar."""
        if arrivals := [self._arrivals.pop(each) for each in identities if each in self._arrivals]:
            self.histogram.observe(self._clock() - min(arrivals), traceparent())

    def forget(self, identity: Identity) -> None:
        """Forget an identity that no longer has local endpoints."""
        self._arrivals.pop(identity, None)
