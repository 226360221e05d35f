"""Feeds the resolver from etcd's data, and indexes its results. No I/O.

Every input is in etcd, including the states of secrets and the replicas' reports. All replicas of
the loadbalancer therefore derive the same rows for a revision.
"""

from collections.abc import Iterator, Mapping
from functools import partial
from ipaddress import ip_address
from typing import Final, NamedTuple

from msgspec.json import decode
from msgspec.structs import replace

from cilia.contracts.gateway_routes import GatewayRoute
from cilia.contracts.gateway_secrets import MISSING, SecretAccess, SecretCheck, access_keys, check_keys
from cilia.contracts.gateways import GatewayKey, GatewayListener, GatewayObjectStatus, GatewayPart, GatewayWorkload
from cilia.contracts.kinds import KINDS, kind_of
from cilia.contracts.service_objects import ServiceObject, ServiceSpec
from cilia.contracts.services import NODE_CLASS, ServiceType
from cilia.model.allocation.catalog import key_of
from cilia.model.allocation.index import Index, assign
from cilia.model.gateway.facts import read_ports
from cilia.model.gateway.inputs import Changes, GatewaySettings, SecretFacts, ServiceFacts, Serving
from cilia.model.gateway.objects import BackendTlsPolicy, Ingress
from cilia.model.gateway.resolver import Resolver
from cilia.runtime.concurrency.time_slice import Steps
from cilia.store.kvstore import Event
from services.loadbalancer.gateways.reports import (
    Report,
    describe_problems,
    describe_unprogrammed,
    digest_of,
    with_pending,
)
from services.loadbalancer.state.readers import gateway_object, with_claims
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.hooks import Desired, FeatureTables

GATEWAY_KINDS: Final = frozenset(name for name, kind in KINDS.items() if kind.feature)


class RecordKeys(NamedTuple):
    """The etcd keys and prefixes of the records that the leader writes."""

    reports: str
    settings: str
    access: str


class GatewayTables(FeatureTables):
    """The rows of gateways at one revision.

    Attributes:
        stored_settings: The leader's settings. They override ``own_settings``.
        readers: For each secret, the gateways that may read it.
        listeners: By gateway and part.
        backends: For each Service, the number of routes to it on each gateway.
        access: The stored records of the gateways' secrets; None if one is unreadable.
        problems: The first problem of each object that has one.
        refused_services: On the leader, why the Services of some gateways cannot be stored.
    """

    def __init__(self, cache: Cache, settings: GatewaySettings) -> None:
        own = cache.keys.loadbalancer
        self.keys = RecordKeys(own + "gateway-reports/", own + "gateway-settings", access_keys(cache.keys))
        super().__init__(
            {
                self.keys.reports: self._apply_report,
                self.keys.settings: self._apply_settings,
                self.keys.access: self._apply_access,
                check_keys(cache.keys): self._apply_check,
            }
        )
        self.cache, self._catalog = cache, cache.catalog
        self.refused_services: dict[str, str] = {}
        self.own_settings = self._settings = settings
        self.stored_settings: GatewaySettings | None = None
        self._resolver = self._make_resolver()
        self._previewed: Mapping[str, ServiceObject | None] = {}
        self._resolved = Changes()
        """The resolver's rows that may differ from those below."""
        self.parts: dict[GatewayKey, GatewayPart] = {}
        self.workloads: dict[str, GatewayWorkload] = {}
        self.statuses: dict[str, GatewayObjectStatus] = {}
        self.listeners = Index[str, str, GatewayListener]()
        self.backends = Index[str, str, int]()
        self.reports: dict[str, Report] = {}
        self.checks: dict[str, SecretCheck] = {}
        self.access: dict[str, SecretAccess | None] = {}
        self.problems: dict[str, str] = {}
        self._listeners_of = Index[str, GatewayKey, GatewayListener]()
        self.readers = Index[str, str, bool]()
        self._changed_objects: set[str] = set()
        self._changed_gateways: set[str] = set()

    @property
    def is_used(self) -> bool:
        """Whether any object of gateways is stored."""
        return not GATEWAY_KINDS.isdisjoint(self._catalog.kinds)

    @property
    def shared_gateway(self) -> str:
        """The ID of the gateway of shared Ingresses, whose Service outlives them."""
        return self._settings.shared_gateway

    @property
    def is_damaged(self) -> bool:
        """Whether an object cannot be read, so that ``workloads`` may be incomplete."""
        return any(kind_of(key) in GATEWAY_KINDS for key in self._catalog.damaged)

    def on_object_change(self, key: str) -> None:
        """Note that an object, or a Service's allocation, has changed in the catalog."""
        if self._depends_on(key):
            self._changed_objects.add(key)

    def _apply_report(self, gateway: str, event: Event) -> None:
        self._set_report(gateway, self.cache.read(event, partial(decode, type=Report)))

    def _apply_settings(self, rest: str, event: Event) -> None:
        if not rest:
            self.stored_settings = self.cache.read(event, partial(decode, type=GatewaySettings))

    def _apply_access(self, gateway: str, event: Event) -> None:
        self.access[gateway] = self.cache.read(event, partial(decode, type=SecretAccess))
        if event.removed:
            del self.access[gateway]

    def _apply_check(self, secret: str, event: Event) -> None:
        assign(self.checks, secret, self.cache.read(event, partial(decode, type=SecretCheck)))
        self._resolver.set_secret(secret, self._find_secret(secret))
        self._changed_gateways.update(self.readers[secret])

    def _set_report(self, gateway: str, report: Report | None) -> None:
        """Store or delete (None) the report about a gateway's replicas."""
        assign(self.reports, gateway, report)
        serving = Serving(report.is_programmed, report.obstacle, report.refused) if report else None
        self._resolver.set_serving(gateway, serving)
        self._changed_gateways.add(gateway)

    def recompute(self) -> Steps[Changes]:
        """Bring the rows up to date, and return those that have changed."""
        self._previewed = {}
        if (settings := self.stored_settings or self.own_settings) != self._settings:
            self._restart_resolver(settings)
        elif not (self._changed_objects or self._changed_gateways):
            return Changes()
        yield from self._resolve()
        resolved, self._resolved = self._resolved, Changes()
        changes = Changes(
            {key: row for key, row in resolved.parts.items() if row != self.parts.get(key)},
            {key: row for key, row in resolved.workloads.items() if row != self.workloads.get(key)},
        )
        outdated = set(resolved.statuses)
        for part_key, part in changes.parts.items():
            outdated.update(self._set_part(part_key, part))
            yield
        for gateway, workload in changes.workloads.items():
            for each, is_there in ((self.workloads.get(gateway), None), (workload, True)):
                for secret in each.secrets if each else ():
                    self.readers.set(secret, gateway, is_there)
            assign(self.workloads, gateway, workload)
        for gateway in self._changed_gateways:
            outdated.update(each.source for each in self.listeners[gateway].values())
        self._changed_objects, self._changed_gateways = set(), set()
        for key in outdated:
            if (status := self._derive_status(key)) != self.statuses.get(key):
                assign(self.statuses, key, status)
                changes.statuses[key] = status
            assign(
                self.problems, key, next(iter(describe_problems(key, status) or describe_unprogrammed(status)), None)
            )
            yield
        return changes

    def preview(self, desired: Mapping[str, ServiceObject | None]) -> Steps[dict[str, GatewayObjectStatus]]:
        """Return the status after a change, of its objects and of those that it may affect.

        Only the resolver gets the change. Its next run returns to the stored objects, and so has
        little to do if the change was stored.
        """
        if not (self.is_used or self._previewed or any(map(self._depends_on, desired))):
            return {}
        self._previewed = desired
        self._changed_objects.update(desired)
        yield from self._resolve()
        statuses = self._resolver.statuses
        return {key: statuses[key] for key in (*desired, *sorted(self._resolved.statuses)) if key in statuses}

    def find_removed(self, desired: Mapping[str, ServiceObject | None]) -> Steps[set[str]]:
        """Return the gateways that a change would remove."""
        yield from self.preview(desired)
        return set() if self.is_damaged else self.workloads.keys() - self._resolver.workloads.keys()

    def date_claims(self, desired: Desired) -> Steps[Desired]:
        """Return the objects of a change, with the time of each Ingress's claims."""
        dated = dict(desired)
        ingresses = [(key, new) for key, new in desired.items() if new and kind_of(key) == Ingress.kind]
        if ingresses:
            yield from self.preview({})  # the resolver may still have a change that was not stored
        for key, new in ingresses:
            old = self._catalog.objects.get(key)
            is_same = old is not None and old.document == new.document
            if isinstance(spec := gateway_object(old if is_same else new), Ingress):
                claims = spec.claims if is_same else self._resolver.date_claims(spec, new.applied_ns)
                dated[key] = with_claims(new, claims)
            yield
        return dated

    def _make_resolver(self) -> Resolver:
        return Resolver(self._settings, find_service=self._find_service, find_secret=self._find_secret)

    def _restart_resolver(self, settings: GatewaySettings) -> None:
        self._settings = settings
        self._resolver = self._make_resolver()
        self._resolved = Changes(dict.fromkeys(self.parts), dict.fromkeys(self.workloads), dict.fromkeys(self.statuses))
        self._changed_objects.update(filter(self._depends_on, (*self._catalog.objects, *self._catalog.damaged)))
        for gateway, report in self.reports.items():
            self._set_report(gateway, report)

    def _depends_on(self, key: str) -> bool:
        kind, _, name = key.partition("/")
        return kind in GATEWAY_KINDS or (kind == ServiceSpec.kind and self._resolver.needs_service(name))

    def _resolve(self) -> Steps[None]:
        for key in filter(self._depends_on, self._changed_objects):
            kind, _, name = key.partition("/")
            if kind == ServiceSpec.kind:
                self._resolver.set_service(name, self._find_service(name))
            elif spec := gateway_object(self._find_object(key)):
                self._resolver.put(spec)
            elif kind == BackendTlsPolicy.kind and key in self._catalog.damaged and key not in self._previewed:
                namespace, _, own = name.partition("/")
                self._resolver.put(BackendTlsPolicy(name=own, namespace=namespace, problem="it cannot be read"))
            else:
                self._resolver.delete(key)
            yield
        yield from self._resolver.steps()
        changes = self._resolver.flush()
        self._resolved.parts |= changes.parts
        self._resolved.workloads |= changes.workloads
        self._resolved.statuses |= changes.statuses

    def _find_object(self, key: str) -> ServiceObject | None:
        return self._previewed.get(key, self._catalog.objects.get(key))

    def _find_service(self, name: str) -> ServiceFacts | None:
        if (found := self._find_object(key_of(name))) is None:
            return None
        if (held := self._catalog.allocations.get(name)) is None:
            return ServiceFacts(read_ports(found.document))
        row = held.service
        addresses = row.balancer_ips if row.type is ServiceType.LOAD_BALANCER else row.cluster_ips
        is_own = isinstance(found.spec, ServiceSpec) and found.spec.balancer_class in ("", NODE_CLASS)
        public = (each for each in row.balancer_ips if is_own and ip_address(each).is_global)
        return ServiceFacts(read_ports(found.document), addresses, row.pending, next(public, ""))

    def _find_secret(self, name: str) -> SecretFacts | None:
        """An unknown secret counts as usable, so that an outage closes no listener."""
        problem = self.checks.get(name, SecretCheck()).problem
        return None if problem == MISSING else SecretFacts(problem)

    def _set_part(self, key: GatewayKey, new: GatewayPart | None) -> list[str]:
        """Index a changed part. Return the objects whose listener it is or was."""
        sources = []
        for part, step in ((self.parts.get(key), -1), (new, 1)):
            match part and part.value:
                case GatewayListener() as listener:
                    self.listeners.set(key.gateway, key.name, listener if step > 0 else None)
                    self._listeners_of.set(listener.source, key, listener if step > 0 else None)
                    sources.append(listener.source)
                case GatewayRoute() as route:
                    for name in set(_services_of(route)):
                        self.backends.set(name, key.gateway, self.backends[name].get(key.gateway, 0) + step or None)
        assign(self.parts, key, new)
        return sources

    def _derive_status(self, key: str) -> GatewayObjectStatus | None:
        status = self._resolver.statuses.get(key)
        if status is None or not self._listeners_of[key]:
            return status
        pending, warnings = set[str](), set[str]()
        for part, listener in self._listeners_of[key].items():
            report = self.reports.get(part.gateway, Report())
            if not listener.is_closed and digest_of(listener) not in report.listeners:
                pending.add(listener.name)
            warnings.update(self.checks[name].warning for name in listener.certificates if name in self.checks)
            warnings.add(report.obstacle if report.is_programmed else "")
        status = replace(status, warnings=(*status.warnings, *sorted(warnings - {""})))
        return with_pending(status, pending) if pending else status


def _services_of(route: GatewayRoute) -> Iterator[str]:
    for rule in route.rules:
        yield from (each.upstream.service for each in rule.backends if each.upstream)
        for filters in filter(None, (rule.filters, *(each.filters for each in rule.backends))):
            yield from (each.upstream.service for each in filters.mirrors)
