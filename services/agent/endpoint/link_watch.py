"""Checks pod links when the kernel reports a deleted device, and periodically as a fallback."""

from cilia.concurrency.notify import Wakeup
from services.agent.drift.loop import Look
from services.agent.endpoint.drift import LinkDrift
from services.agent.netlink.notices import Notices


class LinkWatch:
    """Looks at links, and when to look again. ``run`` goes to the supervisor.

    Args:
        notices: Notices of devices that go; closed with this.
    """

    def __init__(self, drift: LinkDrift, notices: Notices) -> None:
        self._drift = drift
        self._notices = notices
        self._gone = Wakeup()

    def close(self) -> None:
        """Give the socket back."""
        self._notices.close()

    def looks(self) -> dict[str, Look]:
        """Return the look at links."""
        return {"links of endpoints": self._drift.look}

    async def pause(self, seconds: float) -> None:
        """Wait for so long, or until a device has gone."""
        await self._gone.wait(seconds)

    async def run(self) -> None:
        """Hear of devices that go, until cancelled."""
        await self._notices.watch(self._gone.set)
