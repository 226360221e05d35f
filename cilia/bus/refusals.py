"""Turns NATS permission violations into errors for the calls that caused them.

The server reports a violation asynchronously, in a line that names the subject. Without this
module, the caller would just wait until its timeout.
"""

import asyncio
import re
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from cilia.contracts.messages import Problem, ProblemCode
from cilia.runtime.errors import Refused

_REFUSAL_RE: Final = re.compile(r'permissions violation for (publish|subscription) to "([^"]+)"')
"""Matches nats-server's error text, which nats-py converts to lower case."""


class Refusals:
    """Tracks the permission violations of one connection."""

    def __init__(self) -> None:
        self.subscriptions: set[str] = set()
        """Subjects to which the server has denied a subscription.

        Denied publications are not recorded as a health problem, because any caller can cause one
        by its choice of reply subject.
        """
        self.probes: dict[str, bool] = {}
        """Subject of a trial subscription -> whether it is permitted so far."""
        self._waiting: dict[str, set[asyncio.Timeout]] = defaultdict(set)

    def note_probe(self, error: str) -> bool:
        """Record the denial of a trial subscription; return False for other errors."""
        found = _REFUSAL_RE.search(error)
        subject = found[2] if found and found[1] == "subscription" else ""
        if subject not in self.probes:
            return False
        self.probes[subject] = False
        return True

    def note(self, error: str) -> bool:
        """Record an error from the server. Return True if it is a permission violation."""
        found = _REFUSAL_RE.search(error)
        if found is None:
            return False
        verb, subject = found.groups()
        if verb == "subscription":
            self.subscriptions.add(subject)
        for waiting in self._waiting.get(subject, ()):
            waiting.reschedule(asyncio.get_running_loop().time())
        return True

    @asynccontextmanager
    async def heeded(self, subject: str) -> AsyncIterator[None]:
        """Abort the block as soon as the server denies a publication on ``subject``.

        Raises:
            Refused: The server denied the publication.
        """
        waiting = self._waiting[subject.lower()]
        limit = asyncio.timeout(None)
        try:
            async with limit:
                waiting.add(limit)
                yield
        except TimeoutError:
            if not limit.expired():
                raise
            problem = Problem(ProblemCode.FORBIDDEN, f"these credentials do not permit publishing on {subject}")
            raise Refused(problem) from None
        finally:
            waiting.discard(limit)
            if not waiting:
                self._waiting.pop(subject.lower(), None)
