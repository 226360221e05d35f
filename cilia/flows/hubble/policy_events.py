"""Finds the names of the changed policies when an agent reports that it enforces a change.

Hubble's agent events name policies, but the agent's ``policy-realised`` event has only revision
numbers and identities. The changes are therefore fetched from the policy component while a client
reads events. Each revision is fetched at most once, however many nodes report it.
"""

import asyncio
import logging
from bisect import bisect_right
from operator import attrgetter
from typing import Final

from cilia.bus import Bus
from cilia.contracts.agent_events import AgentEvent, AgentEventKind
from cilia.contracts.policy_edits import MAX_EDITS, POLICY_EDITS, ListEdits, PolicyEdit
from cilia.runtime.errors import Refused, Unavailable

log = logging.getLogger(__name__)

TIMEOUT_SECONDS: Final = 2.0
RETRY_SECONDS: Final = 10.0


class PolicyEdits:
    """A copy of the policy component's latest edits, for one stream of events."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._edits: list[PolicyEdit] = []
        self._revision = 0
        self._retry_at = 0.0

    async def edits_for(self, event: AgentEvent) -> list[PolicyEdit]:
        """Return the edits that took effect with an event; empty if they cannot be fetched."""
        if event.kind is not AgentEventKind.POLICY_REALISED:
            return []
        clock = asyncio.get_running_loop().time
        if event.number > self._revision and self._bus.connected and clock() >= self._retry_at:
            try:
                await self._fetch(event.number)
            except (Refused, Unavailable) as error:
                log.warning("failed to look up policy names for Hubble's agent events, will retry: %s", error)
                self._retry_at = clock() + RETRY_SECONDS
        span = event.previous_revision or event.number - 1, event.number
        start, end = (bisect_right(self._edits, each, key=attrgetter("revision")) for each in span)
        local = set(event.identities)
        return [
            each
            for each in self._edits[start:end]
            if not local or each.identities is None or local.intersection(each.identities)
        ]

    async def _fetch(self, revision: int) -> None:
        while True:
            after = (self._edits[-1].revision, self._edits[-1].key) if self._edits else (0, "")
            page = await self._bus.call(POLICY_EDITS, ListEdits(after, revision), timeout=TIMEOUT_SECONDS)
            self._edits = [*self._edits, *page.edits][-MAX_EDITS:]
            if not page.has_more:
                self._revision = page.revision
                return
