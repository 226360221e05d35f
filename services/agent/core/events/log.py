"""Keeps recent agent events, such as new endpoints and policy updates, in memory.

Each kind of event has its own ring buffer, so that frequent events cannot evict rare ones.

The buffers have a size limit in bytes, and together they fit into one NATS message.
"""

import time
from collections import deque
from collections.abc import Callable
from itertools import accumulate, takewhile
from typing import Final, NamedTuple

import msgspec

from cilia.contracts.agent_events import AgentEvent, AgentEventKind
from cilia.contracts.ids import NodeName
from cilia.runtime.concurrency.notify import Wakeup

RING_BYTES: Final = 32_768
"""Bytes of JSON kept per event kind, enough for 100 to 250 events."""
MAX_TEXT_LENGTH: Final = 2048
"""Maximum characters in an event's detail, and in all of its labels together."""


class _Entry(NamedTuple):
    sequence: int
    size_bytes: int
    event: AgentEvent


class EventLog:
    """Latest events of this node, numbered from 1."""

    def __init__(self, node: NodeName, unix_ns: Callable[[], int] = time.time_ns) -> None:
        self.node = node
        self._unix_ns = unix_ns
        self._rings = {kind: deque[_Entry]() for kind in AgentEventKind}
        self._bytes = dict.fromkeys(AgentEventKind, 0)
        self.sequence = 0
        """Number of the latest event."""
        self.news = Wakeup()

    def add(
        self,
        kind: AgentEventKind,
        subject: str = "",
        *,
        number: int = 0,
        labels: tuple[str, ...] = (),
        detail: str = "",
        previous_revision: int = 0,
        identities: tuple[int, ...] = (),
    ) -> None:
        """Record an event with the current time."""
        fitting = sum(length <= MAX_TEXT_LENGTH for length in accumulate(map(len, labels)))
        if fitting < len(labels):
            detail += f" (labels omitted: {len(labels) - fitting})"
        detail = detail[:MAX_TEXT_LENGTH]
        event = AgentEvent(
            self._unix_ns(), self.node, kind, subject, number, labels[:fitting], detail, previous_revision, identities
        )
        self.sequence += 1
        ring = self._rings[kind]
        ring.append(_Entry(self.sequence, len(msgspec.json.encode(event)), event))
        self._bytes[kind] += ring[-1].size_bytes
        while self._bytes[kind] > RING_BYTES:
            self._bytes[kind] -= ring.popleft().size_bytes
        self.news.set()

    def latest(self, kind: AgentEventKind) -> AgentEvent | None:
        """Return the latest event of a kind, if there is one."""
        return ring[-1].event if (ring := self._rings[kind]) else None

    def after(self, sequence: int) -> tuple[AgentEvent, ...]:
        """Return the retained events after a sequence number, oldest first."""
        tails = (takewhile(lambda entry: entry.sequence > sequence, reversed(ring)) for ring in self._rings.values())
        return tuple(entry.event for entry in sorted(entry for tail in tails for entry in tail))
