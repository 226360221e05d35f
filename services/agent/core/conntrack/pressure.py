"""Reports the pods that are at their conntrack quota, and the packets that were dropped for it."""

import logging
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from cilia.abi.enums import FlowShareLimit
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.runtime.text.lists import join_few
from services.agent.core.conntrack.quota import endpoint_of

log = logging.getLogger(__name__)

REPORT_SECONDS: Final = 60.0
"""A pod is reported for this time, because a sweep frees its quota for a moment."""


class QuotaPressure:
    """The endpoints that have been at their quota recently.

    Args:
        list_pods: Returns the names of the local pods by their endpoint IDs.
        count_drops: Returns the packets that the node has ever dropped for a quota.
    """

    def __init__(
        self,
        list_pods: Callable[[], Mapping[int, str]],
        count_drops: Callable[[], int],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._list_pods, self._count_drops, self._clock = list_pods, count_drops, clock
        self._pressed_at: dict[str, float] = {}
        self._earlier_drops = count_drops()

    def record_sweep(self, pressed: Iterable[int]) -> None:
        """Record the quotas that a sweep has found exhausted."""
        now, endpoints = self._clock(), {*map(endpoint_of, pressed)}
        self._pressed_at = {name: at for name, at in self._pressed_at.items() if now - at < REPORT_SECONDS}
        names = {each % FlowShareLimit.ENDPOINTS: name for each, name in self._list_pods().items()} if endpoints else {}
        for name in (names.get(each, f"endpoint {each}" if each else "the node") for each in sorted(endpoints)):
            if name not in self._pressed_at:
                log.warning("%s has reached its conntrack quota", name)
            self._pressed_at[name] = now
        if not self._pressed_at:
            self._earlier_drops = self._count_drops()

    def status(self, flows: int) -> LoopStatus:
        """Return the pods, and the drops since the first of them reached its quota."""
        names = sorted(self._pressed_at)
        drops = self._count_drops() - self._earlier_drops if names else 0
        return LoopStatus(LoopName.FLOW_QUOTA, flows, len(names), drops, join_few(names) if names else "")
