"""Measures the time from the arrival of a policy change until the kernel enforces it."""

import time
from collections.abc import Callable, Iterable

from cilia.contracts.ids import Identity
from cilia.diagnostics.metrics import Histogram
from cilia.diagnostics.telemetry import traceparent


class Delays:
    """Arrivals of changes that are not in force yet, and the histogram of those that are."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._arrivals: dict[Identity, float] = {}
        self.histogram = Histogram()

    def begin(self, identity: Identity) -> None:
        """Note a change of an identity's policy; of several that wait, the first counts."""
        self._arrivals.setdefault(identity, self._clock())

    def end(self, identities: Iterable[Identity]) -> None:
        """Observe one hand-over, by its oldest change; the current span is its exemplar."""
        if arrivals := [self._arrivals.pop(each) for each in identities if each in self._arrivals]:
            self.histogram.observe(self._clock() - min(arrivals), traceparent())

    def forget(self, identity: Identity) -> None:
        """Forget an identity that lives here no longer."""
        self._arrivals.pop(identity, None)
