"""Makes a leader that cannot reach the API server step down for a replica that can.

If no replica can reach it, the leader stays, because agents still need the last known state.
"""

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.bus.rpc.decoding import RequestDecoder
from cilia.contracts.messages import Empty, Reply
from cilia.contracts.permissions import is_inbox
from cilia.contracts.replicas import KUBERNETES_UP_TO_DATE
from cilia.runtime.errors import Refused, Unavailable

CHECK_SECONDS: Final = 1.0
MAX_LAGGING_CHECKS: Final = 3
"""The number of checks for which a replica may lag, so that a restarted watch causes no
failover.
"""


class LeaderEligibility:
    """Decides whether this replica is eligible to lead. The supervisor must run :meth:`run`.

    Args:
        behind: Returns why the replica's watches are out of date, or an empty string.
    """

    def __init__(self, behind: Callable[[], str]) -> None:
        self._behind = behind
        self._is_outdone = False

    def why_ineligible(self) -> str:
        """Return why another replica should lead, or an empty text."""
        return self._behind() if self._is_outdone else ""

    async def run(self, bus: Bus) -> None:
        """Respond to other replicas while up to date, and poll them while lagging, until
        cancelled.
        """
        subject, rounds = bus.subjects.request(KUBERNETES_UP_TO_DATE.component, KUBERNETES_UP_TO_DATE.name), 0

        async def answer(message: Msg) -> None:
            if is_inbox(message.reply) and not self._behind():
                await bus.publish(message.reply, msgspec.json.encode(_reply_to(message.data)))

        async with bus.subscribed(subject, answer):
            while True:
                rounds = rounds + 1 if self._behind() else 0
                self._is_outdone = rounds > MAX_LAGGING_CHECKS and await _gets_response(bus)
                await asyncio.sleep(CHECK_SECONDS)


def _reply_to(payload: bytes) -> Reply[Empty]:
    try:
        return Reply(Empty(), ignored=RequestDecoder(Empty).decode(payload or b"{}")[1])
    except Refused as refused:
        return Reply(problem=refused.problem)


async def _gets_response(bus: Bus) -> bool:
    try:
        await bus.call(KUBERNETES_UP_TO_DATE, Empty(), timeout=CHECK_SECONDS)
    except (Unavailable, Refused):
        return False
    return True
