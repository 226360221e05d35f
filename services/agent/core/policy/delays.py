"""Measures the time from the arrival of a policy change until the kernel enforces it."""

import time
from collections.abc import Callable, Iterable

from cilia.contracts.ids import Identity
from cilia.runtime.diagnostics.metrics import Histogram
from cilia.runtime.diagnostics.telemetry import traceparent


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
