"""An expiring cache for data that the agent needs only to display flows, such as the name of the
policy behind a verdict.

The agent requests such data from the control plane on demand. It subscribes only to the data that
it enforces.
"""

import logging
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final, Generic, NamedTuple, TypeVar

from cilia.runtime.errors import Refused, Unavailable

log = logging.getLogger(__name__)

K = TypeVar("K")
V = TypeVar("V")

TTL_SECONDS: Final = 30.0
"""Age after which a cached result is refreshed."""
MAX_ENTRIES: Final = 8192
"""Maximum number of cached results."""
SILENCE_SECONDS: Final = 5.0
"""How long no requests are sent after one has failed."""
BATCH_SIZE: Final = 2048
"""Maximum number of keys in one request."""


class _CacheEntry(NamedTuple, Generic[V]):
    value: V | None
    asked: float
    confirmed: float
    """Time at which the control plane last returned a value."""


class LookupCache(Generic[K, V]):
    """Caches lookups. A deleted object keeps its value for a while, because events arrive late.

    Args:
        what: Description of the values, for the log.
        ask: Looks up keys in the control plane. Unknown keys are missing from its result.
    """

    def __init__(
        self,
        what: str,
        ask: Callable[[Sequence[K]], Awaitable[Mapping[K, V]]],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._what = what
        self._ask = ask
        self._clock = clock
        self._answers: OrderedDict[K, _CacheEntry[V]] = OrderedDict()
        self._silent_until = 0.0

    def __len__(self) -> int:
        return len(self._answers)

    def get(self, key: K) -> V | None:
        """Return the value that :meth:`fetch_missing` has cached for a key, or None."""
        response = self._answers.get(key)
        return response.value if response is not None else None

    async def fetch_missing(self, keys: Iterable[K]) -> None:
        """Look up the keys that are missing or expired. On failure, keep the cached values."""
        now = self._clock()
        if now < self._silent_until:
            return
        unknown = [each for each in dict.fromkeys(keys) if self._is_expired(each, now)]
        for first in range(0, len(unknown), BATCH_SIZE):
            some = unknown[first : first + BATCH_SIZE]
            try:
                found = await self._ask(some)
            except (Refused, Unavailable) as error:
                log.info("failed to look up %s, will retry: %s", self._what, error)
                self._silent_until = self._clock() + SILENCE_SECONDS
                return
            for key in some:
                previous = self._answers.pop(key, None)
                if key not in found and previous is not None and now - previous.confirmed < 2 * TTL_SECONDS:
                    self._answers[key] = previous._replace(asked=now)
                else:
                    self._answers[key] = _CacheEntry(found.get(key), now, now)
        while len(self._answers) > MAX_ENTRIES:
            self._answers.popitem(last=False)

    def _is_expired(self, key: K, now: float) -> bool:
        response = self._answers.get(key)
        return response is None or now - response.asked >= TTL_SECONDS
