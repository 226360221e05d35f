"""Promotion of busy pods: what they send meets its program by a TCX link, before the shared block.

A link spares each packet the way through tc's filters, but the kernel takes some 10 ms under RTNL
to make one, and as long again when the pod goes. So only pods that send much get one, in the
background. Its verdict ends the chain, and without it the block gives the same: no packet meets two
programs, or none.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Protocol

from cilia.datapath.errors import DatapathError

log = logging.getLogger(__name__)

LOOK_SECONDS: Final = 5.0
BUSY_PACKETS: Final = 10_000
"""Packets that a busy pod sends between two looks, at least."""


class Promoter(Protocol):
    """Programs at pods' devices, such as :class:`~services.agent.loader.programs.Programs`."""

    def count_sent(self) -> Mapping[int, int]:
        """Return the packets that pods without a link have sent, by their devices."""
        ...

    def promote(self, device: int, /) -> None:
        """Give a pod's device its link."""
        ...


async def promote_busy_pods(promoter: Promoter, in_thread: Callable[..., Awaitable[Any]]) -> None:
    """Look every few seconds, until cancelled; one pod at a time, so that new ones don't wait.

    Args:
        in_thread: Runs a function in the thread of links, since it blocks on RTNL.
    """
    sent: Mapping[int, int] = {}
    while True:
        await asyncio.sleep(LOOK_SECONDS)
        try:
            before, sent = sent, await in_thread(promoter.count_sent)
            for device in busy_devices(before, sent):
                await in_thread(promoter.promote, device)
        except (DatapathError, OSError) as error:
            log.warning("busy pods stay on the shared block for now: %s", error)


def busy_devices(before: Mapping[int, int], after: Mapping[int, int]) -> list[int]:
    """Return the devices by which much came between two looks."""
    return [device for device, packets in after.items() if packets - before.get(device, packets) >= BUSY_PACKETS]
