"""Notices a dead router before its BGP session times out, which takes 90 s by default."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from cilia.kernel.reach.attempts import try_icmp
from cilia.kernel.reach.sockets import Host

REPLY_SECONDS: Final = 1.0
MAX_MISSES: Final = 3


class RouterPings:
    """Counts a router's missed pings, but only after a reply, because routers may filter ICMP."""

    def __init__(self) -> None:
        self._replies: dict[str, tuple[float, int]] = {}
        """Address -> time of the latest reply, and the pings missed since."""

    async def run_round(self, hold_seconds: Mapping[str, int]) -> None:
        """Ping each address once. The values are the hold times of the established sessions."""
        results = await asyncio.gather(*map(_ping, hold_seconds))
        now, previous, self._replies = asyncio.get_running_loop().time(), self._replies, {}
        for (address, hold), has_replied in zip(hold_seconds.items(), results, strict=True):
            if has_replied:
                self._replies[address] = now, 0
            elif address in previous:
                replied_at, misses = previous[address]
                if now - replied_at < hold:  # after that, the session proves that the router lives
                    self._replies[address] = replied_at, misses + 1

    def describe(self, address: str) -> str:
        """Return the problem of a router, or an empty string."""
        _, misses = self._replies.get(address, (0, 0))
        return f"{address} has stopped answering pings" if misses >= MAX_MISSES else ""


async def _ping(address: str) -> bool:
    with suppress(OSError):
        return (await try_icmp(Host(), address, seconds=REPLY_SECONDS)).reached
    return False
