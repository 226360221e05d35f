"""Keeps a consistent view of each Service together with its backends.

Services and backends arrive from the control plane in separate updates. A Service therefore keeps
its previous view until both updates have arrived. This module holds the agent's only copy of the
data, and compresses the records that are not being changed.
"""

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from operator import attrgetter
from typing import NamedTuple

import msgspec

from cilia.contracts.redirects import Redirect
from cilia.contracts.services import Backend, BackendKey, Service, is_whole
from cilia.runtime.concurrency.notify import Signal
from services.agent.core.balancer.entries import deflate, inflate


class LocalRedirect(NamedTuple):
    """A local redirect policy, and the pods of this node that it selects, by address."""

    policy: Redirect
    backends: Mapping[str, Backend]


class ServiceView(NamedTuple):
    """An immutable view of a Service and its matching backends."""

    service: Service
    backends: Mapping[BackendKey, Backend]
    host_addresses: tuple[str, ...] = ()
    """For the pseudo-Service of a pod's host ports: the node address of each port."""
    redirects: tuple[LocalRedirect, ...] = ()


_cluster_of = attrgetter("cluster")
_decode = msgspec.msgpack.Decoder(tuple[Service | None, dict[BackendKey, Backend]]).decode


class ServiceViews(Mapping[str, ServiceView]):
    """Views by name. Each access decodes a view, so a reader must not iterate over all values.

    Attributes:
        public: Names of the Services with addresses that may be announced.
        remote: Names of the Services with backends in other clusters.
    """

    def __init__(self) -> None:
        self._views: dict[str, bytes | ServiceView] = {}
        self.public: set[str] = set()
        self.remote: set[str] = set()

    def __len__(self) -> int:
        return len(self._views)

    def __iter__(self) -> Iterator[str]:
        return iter(self._views)

    def __contains__(self, name: object) -> bool:
        return name in self._views

    def __getitem__(self, name: str) -> ServiceView:
        view = self._views[name]
        return ServiceView(*_decode(inflate(view))) if isinstance(view, bytes) else view  # type: ignore[arg-type]

    def select_public(self) -> dict[str, ServiceView]:
        """Return the views of the Services with addresses that may be announced."""
        return {name: self[name] for name in self.public}

    def put(self, name: str, view: ServiceView | None) -> None:
        """Store a view; None removes it. The few views with node-local parts stay decoded."""
        self.public.discard(name)
        self.remote.discard(name)
        if view is None:
            del self._views[name]
            return
        service = view.service
        self._views[name] = view if view.host_addresses or view.redirects else deflate((service, view.backends))
        if service.balancer_ips or service.external_ips or service.announced_ips or service.offers_cluster_ips:
            self.public.add(name)
        if any(map(_cluster_of, view.backends.values())):
            self.remote.add(name)


@dataclass(slots=True)
class _ServiceRows:
    """A Service's latest rows, and the view that the listeners know."""

    service: Service | None
    backends: dict[BackendKey, Backend]
    view: ServiceView | None


class ServiceDirectory:
    """The latest consistent view of each Service and its backends.

    Attributes:
        changed: Services with updates that :meth:`flush_changes` has not processed yet.
        torn: Services whose row and backends do not match yet.
        find_redirects: Returns a Service's redirect policies with their local backends.
    """

    def __init__(self) -> None:
        self.views = ServiceViews()
        self.service_changed = Signal[str, ServiceView | None, ServiceView | None](
            lambda: ((name, None, view) for name, view in self.views.items())
        )
        """Emits a Service's name, old view and new view. None means that it does not exist."""
        self.changed: dict[str, None] = {}
        self.torn: set[str] = set()
        self.find_redirects: Callable[[Service], tuple[LocalRedirect, ...]] = lambda _: ()
        self._open: dict[str, _ServiceRows] = {}
        """Decoded rows of changed Services."""
        self._unmatched: dict[str, bytes] = {}
        """Compressed rows, by Service name, that the Service's current view does not reflect."""
        self._own: dict[str, ServiceView] = {}
        self.fed_shards: set[tuple[str, str]] = set()
        """The tables' shards from which the directory may have rows."""

    def names(self) -> list[str]:
        """Return all names that may have rows. Some are repeated."""
        return [*self.views, *self._unmatched, *self._open]

    def set_local_service(self, name: str, view: ServiceView | None) -> None:
        """Set a node-local Service, which is in no table. None removes it."""
        if view is None:
            self._own.pop(name, None)
        else:
            self._own[name] = view
        self.changed[name] = None

    def feed_services(self, upserts: Mapping[str, Service], removes: Iterable[str]) -> None:
        """Apply changes of the services table."""
        for name, service in (dict.fromkeys(removes) | dict(upserts)).items():
            self.put_service(name, service)

    def put_service(self, name: str, service: Service | None) -> None:
        """Set a Service's row. None removes it."""
        is_known = name in self._unmatched or name in self.changed or name in self.views
        if service and service.has_backends and not is_known:  # a flush would only find it torn
            self.torn.add(name)
            self._unmatched[name] = deflate((service, {}))
        elif (rows := self._read_rows(name)).service != service:
            self._edit_rows(name, rows).service = service

    def feed_backends(self, upserts: Mapping[BackendKey, Backend], removes: Iterable[BackendKey]) -> None:
        """Apply changes of the backends table."""
        for key in removes:
            (self._open.get(key.service) or self._edit_rows(key.service)).backends.pop(key, None)
        for key, backend in upserts.items():
            (self._open.get(key.service) or self._edit_rows(key.service)).backends[key] = backend

    def replace_backends(self, name: str, backends: dict[BackendKey, Backend]) -> None:
        """Replace all backends of a Service."""
        if (rows := self._read_rows(name)).backends != backends:
            self._edit_rows(name, rows).backends = backends

    def flush_changes(self, limit: int) -> None:
        """Notify the listeners of up to ``limit`` changed Services, oldest change first."""
        for name in list(islice(self.changed, limit)):
            del self.changed[name]
            self._flush_service(name, self._open.pop(name) if name in self._open else self._read_rows(name))
        for each in (self.changed, self.torn, self._open, self._unmatched):
            if not each:
                each.clear()  # frees the hash table, which removals never shrink

    def _read_rows(self, name: str) -> _ServiceRows:
        if rows := self._open.get(name):
            return rows
        view = self.views[name] if name in self.views else None  # noqa: SIM401 (get() raises internally)
        if packed := self._unmatched.get(name):
            return _ServiceRows(*_decode(inflate(packed)), view)
        return _ServiceRows(view.service, dict(view.backends), view) if view else _ServiceRows(None, {}, None)

    def _edit_rows(self, name: str, rows: _ServiceRows | None = None) -> _ServiceRows:
        rows = self._open[name] = rows or self._read_rows(name)
        self.changed[name] = None
        return rows

    def _flush_service(self, name: str, rows: _ServiceRows) -> None:
        service, backends, before = rows.service, rows.backends, rows.view
        self.torn.discard(name)
        self._unmatched.pop(name, None)
        if service is None:
            if backends or name in self._own:
                self._unmatched[name] = deflate((None, backends))
            if before or name in self._own:
                self._publish(name, before, self._own.get(name))
        elif is_whole(service, backends.values()):
            self._publish(name, before, ServiceView(service, backends, (), self.find_redirects(service)))
        else:
            self.torn.add(name)
            self._unmatched[name] = deflate((service, backends))
            # Local backends come from no table, so they do not wait.
            if before and (found := self.find_redirects(before.service)) != before.redirects:
                self._publish(name, before, before._replace(redirects=found))

    def _publish(self, name: str, before: ServiceView | None, after: ServiceView | None) -> None:
        name = sys.intern(name)  # listeners keep it, and each row brings a copy
        self.views.put(name, after)
        self.service_changed.emit(name, before, after)
