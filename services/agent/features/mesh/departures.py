"""Keeps a disconnected remote cluster's networks in the ipcache until their routes are deleted.

Route changes take effect later than ipcache changes, because a worker thread writes them. Without
its ipcache entry, a remote pod would count as ``world``. Any pod that may reach ``world`` could
then reach it, masqueraded, over the remaining native route.
"""

from collections.abc import Callable, Mapping
from typing import Final

from cilia.abi.enums import IpcacheFlag
from cilia.runtime.concurrency.notify import Wakeup
from services.agent.base.address import Prefix
from services.agent.core.ipcache.location import Location
from services.agent.core.routes.desired import Network, RemotePrefix, Route
from services.agent.core.routes.reconciler import RouteReconciler

POLL_SECONDS: Final = 0.05
"""Interval for checking whether the routes are gone."""


class DelayedRemovals:
    """Delays the removal of remote networks from the ipcache. The supervisor runs ``run``.

    Args:
        entry_of: Returns the kernel's ipcache entry for a prefix.
        remove: Called with the delayed removals once the routes are gone.
    """

    def __init__(
        self,
        routes: RouteReconciler,
        entry_of: Callable[[Prefix], Location | None],
        remove: Callable[[Mapping[Prefix, None]], None],
    ) -> None:
        self._routes, self._entry_of, self._remove = routes, entry_of, remove
        self._networks: set[Prefix] = set()
        self._doomed: dict[Network, Route] = {}
        self._wakeup = Wakeup()

    def hold_back(self, entries: dict[Prefix, Location | None], routes: Mapping[Network, RemotePrefix | None]) -> None:
        """Move network removals out of ``entries``, until the removals in ``routes`` are
        applied.
        """
        for prefix, location in list(entries.items()):
            self._networks.discard(prefix)
            if location is None and (held := self._entry_of(prefix)) and held.flags & IpcacheFlag.UNPLACED:
                self._networks.add(prefix)
                del entries[prefix]
        for network, way in routes.items():
            self._doomed.pop(network, None)
            if way is None and (route := self._routes.plan.applied.get(network)):
                self._doomed[network] = route
        if self._networks or self._doomed:
            self._wakeup.set()

    async def run(self) -> None:
        """Apply the delayed removals once the routes are gone, until cancelled."""
        while True:
            await self._wakeup.wait(POLL_SECONDS if self._doomed else None)
            applied = self._routes.plan.applied
            self._doomed = {network: route for network, route in self._doomed.items() if applied.get(network) == route}
            if not self._doomed:
                self._remove(dict.fromkeys(self._networks))
                self._networks.clear()
