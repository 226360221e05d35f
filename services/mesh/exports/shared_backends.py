"""Finds the local backends of global Services, which are shared with remote clusters. No I/O.

Services and backends arrive separately from the loadbalancer component. A Service's shared backends
are updated only when both kinds of data are complete and agree. Until then, the previous backends
stay shared, so that a local outage does not remove them from other clusters.
"""

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from cilia.contracts.mesh import SharedBackend
from cilia.contracts.services import Backend, BackendKey, BackendState, Service, is_whole
from services.mesh.exports.selection import ExportSelection

_STATE_RANK: Final = {state: rank for rank, state in enumerate(BackendState)}


class SharedBackends:
    """Joins the services and backends tables, and passes the shared backends to ``choice``."""

    def __init__(self, choice: ExportSelection) -> None:
        self._choice = choice
        self._backends: dict[str, dict[BackendKey, Backend]] = {}
        self._open: set[str] = set()
        """Services that have changed since their export was last updated."""
        self._is_complete = False
        self._services: dict[str, Service] = {}

    def cluster_ips(self) -> list[str]:
        """Return the ClusterIPs of all Services."""
        return [address for service in self._services.values() for address in service.cluster_ips]

    def feed_services(self, upserts: Mapping[str, Service], removes: Iterable[str]) -> None:
        """Apply changes of the services table."""
        for name in removes:
            self._services.pop(name, None)
            self._open.add(name)
        self._services.update(upserts)
        self._open.update(upserts)

    def feed_backends(self, upserts: Mapping[BackendKey, Backend], removes: Iterable[BackendKey]) -> None:
        """Apply changes of the backends table. Remote-cluster backends do not affect the export."""
        for key, backend in (*((key, None) for key in removes), *upserts.items()):
            backends = self._backends.setdefault(key.service, {})
            if any(each is not None and not each.cluster for each in (backends.pop(key, None), backend)):
                self._open.add(key.service)
            if backend is not None:
                backends[key] = backend
            elif not backends:
                del self._backends[key.service]

    def update_exports(self) -> None:
        """Update the export of each Service on which the tables agree. Both must be loaded."""
        if not self._is_complete:
            self._is_complete = True
            self._open.update(self._choice.shared_services)
        for name in list(self._open):
            service, backends = self._services.get(name), self._backends.get(name, {})
            if service is None or not (service.balancing.is_global and service.balancing.is_shared):
                self._choice.set_backends(name, {})
            elif is_whole(service, backends.values()):
                self._choice.set_backends(name, _backends_to_share(name, service, backends))
            else:
                continue
            self._open.remove(name)

    def keep_previous_exports(self, stored: Mapping[str, bytes]) -> None:
        """Keep the previous leader's exported backends for Services that are not processed yet.

        Args:
            stored: The exported values, by ``<namespace>/<name>/<address>``.
        """
        inherited: dict[str, dict[str, bytes]] = {}
        for key, value in stored.items():
            name, _, address = key.rpartition("/")
            if not self._is_complete or name in self._open:
                inherited.setdefault(name, {})[address] = value
        for name in inherited.keys() | (() if self._is_complete else self._choice.shared_services):
            self._choice.set_backends(name, inherited.get(name, {}))


def _backends_to_share(name: str, service: Service, backends: Mapping[BackendKey, Backend]) -> dict[str, bytes]:
    by_address: dict[str, dict[tuple[int, ...], Backend]] = {}
    for key, backend in backends.items():
        if not backend.cluster:
            by_address.setdefault(key.address, {})[key.ports] = backend
    return {address: msgspec.json.encode(_merge(name, service, address, rows)) for address, rows in by_address.items()}


def _merge(name: str, service: Service, address: str, rows: Mapping[tuple[int, ...], Backend]) -> SharedBackend:
    """Merge the rows of one address. If their states differ, only the healthiest rows are used."""
    _, best = min(rows.items(), key=lambda each: (_STATE_RANK[each[1].state], each[0]))
    ports = {
        (port.name, port.protocol, number)
        for numbers, backend in rows.items()
        for port, number in zip(service.ports, numbers, strict=False)
        if number and backend.state is best.state
    }
    return SharedBackend(name, address, tuple(sorted(ports)), best.state, best.weight, best.node, best.zone, best.pod)
