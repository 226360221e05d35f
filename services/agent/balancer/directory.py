"""Joins the tables of Services and backends into a consistent view of each Service.

The tables arrive separately, so a Service keeps its previous view until both agree.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import NamedTuple

from cilia.contracts.redirects import Redirect
from cilia.contracts.services import Backend, BackendKey, Service, is_whole


class LocalRedirect(NamedTuple):
    """A local redirect policy, and the pods of this node that it selects, by address."""

    policy: Redirect
    backends: Mapping[str, Backend]


class ServiceView(NamedTuple):
    """A service with the backends that go with it; never changed."""

    service: Service
    backends: Mapping[BackendKey, Backend]
    host_addresses: tuple[str, ...] = ()
    """Addresses of this node, one for each port, where the service is a pod's host ports."""
    redirects: tuple[LocalRedirect, ...] = ()


Listener = Callable[[str, ServiceView | None, ServiceView | None], None]
"""Takes a service's name, and what it was and is; None: not there."""


class ServiceDirectory:
    """Services as they last were whole.

    Attributes:
        changed: Names whose rows changed and that :meth:`settle` hasn't come to.
        torn: Names of which one table is ahead of the other.
        find_redirects: Returns a service's redirect policies with their local backends.
    """

    def __init__(self) -> None:
        self.views: dict[str, ServiceView] = {}
        self.listeners: list[Listener] = []
        self.changed: dict[str, None] = {}
        self.torn: set[str] = set()
        self.find_redirects: Callable[[Service], tuple[LocalRedirect, ...]] = lambda _: ()
        self._services: dict[str, Service] = {}
        self._backends: dict[str, dict[BackendKey, Backend]] = {}
        self._own: dict[str, ServiceView] = {}

    def feed_own(self, name: str, view: ServiceView | None) -> None:
        """Take a service of this node alone, which is in no table; None: it is gone."""
        if view is None:
            self._own.pop(name, None)
        else:
            self._own[name] = view
        self.changed[name] = None

    def feed_services(self, upserts: Mapping[str, Service], removes: Iterable[str]) -> None:
        """Take changes of the table of services."""
        for name in removes:
            self._services.pop(name, None)
            self.changed[name] = None
        self._services.update(upserts)
        self.changed.update(dict.fromkeys(upserts))

    def feed_backends(self, upserts: Mapping[BackendKey, Backend], removes: Iterable[BackendKey]) -> None:
        """Take changes of the table of backends."""
        copies: dict[str, dict[BackendKey, Backend]] = {}  # views have the originals
        for key, backend in (*((key, None) for key in removes), *upserts.items()):
            if key.service not in copies:
                copies[key.service] = dict(self._backends.pop(key.service, {}))
            if backend is None:
                copies[key.service].pop(key, None)
            else:
                copies[key.service][key] = backend
        self._backends.update((name, backends) for name, backends in copies.items() if backends)
        self.changed.update(dict.fromkeys(copies))

    def settle(self, limit: int) -> None:
        """Tell the listeners of up to ``limit`` services that changed, the earliest first."""
        for name in list(islice(self.changed, limit)):
            del self.changed[name]
            service, backends = self._services.get(name), self._backends.get(name, {})
            if service is not None and not is_whole(service, backends.values()):
                self.torn.add(name)
                self._refresh_redirects(name)
                continue
            self.torn.discard(name)
            before = self.views.pop(name, None)
            if service is not None:
                self.views[name] = ServiceView(service, backends, redirects=self.find_redirects(service))
            elif name in self._own:
                self.views[name] = self._own[name]
            elif before is None:
                continue
            for listener in self.listeners:
                listener(name, before, self.views.get(name))

    def _refresh_redirects(self, name: str) -> None:
        """Update the local backends in a torn service's view, because they come from no table."""
        if (before := self.views.get(name)) and (found := self.find_redirects(before.service)) != before.redirects:
            self.views[name] = before._replace(redirects=found)
            for listener in self.listeners:
                listener(name, before, self.views[name])
