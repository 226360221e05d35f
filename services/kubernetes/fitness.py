"""Makes a leader that cannot reach the API server step down for a replica that can.

If no replica can reach it, the leader stays, because agents still need the last known state.
"""

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.messages import Empty, Reply
from cilia.contracts.permissions import is_inbox
from cilia.errors import Refused, Unavailable

PAUSE_SECONDS: Final = 1.0
PATIENCE_ROUNDS: Final = 3
"""Rounds for which a replica may be behind: a watch that is made anew is no reason to yield."""


class Fitness:
    """Fitness of one replica. ``run`` goes to the supervisor.

    Args:
        behind: Returns why it is behind the API server, or an empty text.
    """

    def __init__(self, behind: Callable[[], str]) -> None:
        self._behind = behind
        self._is_outdone = False

    def unfit(self) -> str:
        """Return why another replica should lead, or an empty text."""
        return self._behind() if self._is_outdone else ""

    async def run(self, bus: Bus) -> None:
        """Answer while up to date, and ask while not, until cancelled."""
        subject, rounds = bus.subjects.request("kubernetes", "up-to-date"), 0

        async def answer(message: Msg) -> None:
            if is_inbox(message.reply) and not self._behind():
                await bus.publish(message.reply, msgspec.json.encode(Reply(ok=Empty())))

        subscription = await bus.subscribe(subject, answer)
        try:
            while True:
                rounds = rounds + 1 if self._behind() else 0
                self._is_outdone = rounds > PATIENCE_ROUNDS and await _is_answered(bus, subject)
                await asyncio.sleep(PAUSE_SECONDS)
        finally:
            await bus.unsubscribe(subscription)


async def _is_answered(bus: Bus, subject: str) -> bool:
    try:
        await bus.request(subject, Empty(), Empty, timeout=PAUSE_SECONDS)
    except (Unavailable, Refused):
        return False
    return True
