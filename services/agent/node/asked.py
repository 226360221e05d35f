"""Expiring cache of names that the agent requests from the control plane on demand.

A node subscribes only to the data that it enforces. The names of the deciding policies
are needed only occasionally, for display.
"""

import logging
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final, Generic, NamedTuple, TypeVar

from cilia.errors import Refused, Unavailable

log = logging.getLogger(__name__)

K = TypeVar("K")
V = TypeVar("V")

FRESH_SECONDS: Final = 30.0
"""Time for which an answer counts."""
LIMIT: Final = 8192
"""Answers that are remembered."""
SILENCE_SECONDS: Final = 5.0
"""Time for which nobody is asked after there was no answer."""
AT_ONCE: Final = 2048
"""Questions of one request."""


class _Answer(NamedTuple, Generic[V]):
    value: V | None
    asked: float
    confirmed: float
    """Time at which the service last gave a value."""


class Asked(Generic[K, V]):
    """Answers by what was asked about; what has gone keeps its own a while, for late events.

    Args:
        what: What is not known while nobody answers, for the log.
        ask: Asks a service about some; what it doesn't know is left out.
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
        self._answers: OrderedDict[K, _Answer[V]] = OrderedDict()
        self._silent_until = 0.0

    def __len__(self) -> int:
        return len(self._answers)

    def get(self, key: K) -> V | None:
        """Return what is known of one, if :meth:`learn` was told."""
        answer = self._answers.get(key)
        return answer.value if answer is not None else None

    async def learn(self, keys: Iterable[K]) -> None:
        """Ask about those that aren't known, or were long ago; without an answer they stay so."""
        now = self._clock()
        if now < self._silent_until:
            return
        unknown = [each for each in dict.fromkeys(keys) if self._is_old(each, now)]
        for first in range(0, len(unknown), AT_ONCE):
            some = unknown[first : first + AT_ONCE]
            try:
                found = await self._ask(some)
            except (Refused, Unavailable) as error:
                log.info("failed to look up %s, will retry: %s", self._what, error)
                self._silent_until = self._clock() + SILENCE_SECONDS
                return
            for key in some:
                former = self._answers.pop(key, None)
                if key not in found and former is not None and now - former.confirmed < 2 * FRESH_SECONDS:
                    self._answers[key] = former._replace(asked=now)
                else:
                    self._answers[key] = _Answer(found.get(key), now, now)
        while len(self._answers) > LIMIT:
            self._answers.popitem(last=False)

    def _is_old(self, key: K, now: float) -> bool:
        answer = self._answers.get(key)
        return answer is None or now - answer.asked >= FRESH_SECONDS
