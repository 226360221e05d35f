"""Detects deleted pod veth devices, from kernel notifications and by a periodic check."""

from cilia.concurrency.notify import Wakeup
from services.agent.datapath.netlink.notifications import Monitor


class LinkWatch:
    """Triggers the check of pod links. The supervisor runs ``run``.

    Args:
        notifications: Netlink notifications about deleted devices. :meth:`close` closes them.
    """

    def __init__(self, notifications: Monitor) -> None:
        self._notifications = notifications
        self._gone = Wakeup()

    def close(self) -> None:
        """Close the netlink socket."""
        self._notifications.close()

    async def wait_for_change(self, seconds: float) -> None:
        """Wait for ``seconds``, or until a device is deleted."""
        await self._gone.wait(seconds)

    async def run(self) -> None:
        """Receive notifications about deleted devices until cancelled."""
        await self._notifications.watch(self._gone.set)
