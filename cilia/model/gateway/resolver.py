"""Turns Gateway API objects and Ingresses into the rows of the gateway tables. No I/O.

The result depends only on the current inputs, never on their order. A change costs only as much as
the objects that it affects.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from cilia.contracts.gateways import GatewayKey, GatewayObjectStatus, GatewayPart, GatewayWorkload
from cilia.model.gateway import objects
from cilia.model.gateway.inputs import INGRESS_CONTROLLER, Changes, GatewaySettings, SecretFacts, ServiceFacts, Serving
from cilia.model.gateway.objects import GROUP, GatewayObject
from cilia.model.gateway.resolution.backends import report_policy, services_of
from cilia.model.gateway.resolution.gateways import report_class, resolve_gateway
from cilia.model.gateway.resolution.ingress import choose_owner, place_ingress, resolve_ingress
from cilia.model.gateway.resolution.routes import resolve_route
from cilia.model.gateway.resolution.state import Stage, State
from cilia.model.gateway.resolution.status import index_report, report_owner
from cilia.model.gateway.resolution.tenancy import choose_tenancy, fence_host, held_since
from cilia.model.gateway.resolution.workloads import finish_workload


def _index_grant(state: State, grant: objects.ReferenceGrant) -> None:
    for source in grant.sources:
        state.grants.add((grant.namespace, source), grant)


def _index_set(state: State, found: objects.ListenerSet) -> None:
    if found.parent.group == GROUP:
        state.listener_sets.add(found.parent.key, found)


def _index_policy(state: State, policy: objects.BackendTlsPolicy) -> None:
    for target in services_of(policy):
        state.tls_policies.add((target.target, target.section), policy)
        if target.section:
            state.tls_sections.add(target.target, (target.section, policy.key))
    if not policy.targets:
        state.aimless_policies.add(policy.namespace, policy.key)


def _index_class(state: State, found: objects.IngressClass) -> None:
    if found.is_default and found.controller == INGRESS_CONTROLLER:
        state.default_ingress_classes.add(None, found.name)


_ROUTES: Final = (objects.HttpRoute, objects.GrpcRoute, objects.TlsRoute, objects.TcpRoute, objects.UdpRoute)
_OBJECT_STEPS: Final[dict[type[GatewayObject], dict[Stage, Callable[[State, Any], None]]]] = {
    objects.GatewayClass: {Stage.STATUS: report_class},
    objects.ClassConfig: {Stage.STATUS: report_class},
    objects.Gateway: {Stage.GATEWAYS: resolve_gateway, Stage.STATUS: report_owner},
    objects.ListenerSet: {Stage.INDEXES: _index_set, Stage.STATUS: report_owner},
    objects.ReferenceGrant: {Stage.INDEXES: _index_grant},
    objects.BackendTlsPolicy: {Stage.INDEXES: _index_policy, Stage.STATUS: report_policy},
    objects.IngressClass: {Stage.INDEXES: _index_class},
    objects.Ingress: {Stage.GATEWAYS: place_ingress, Stage.ROUTES: resolve_ingress},
    **{kind: {Stage.ROUTES: resolve_route} for kind in _ROUTES},
}
_OTHER_STEPS: Final[dict[Stage, Callable[[State, str], None]]] = {
    Stage.REPORTS: index_report,
    Stage.TENANCIES: choose_tenancy,
    Stage.HOSTS: choose_owner,
    Stage.FENCES: fence_host,
    Stage.WORKLOADS: finish_workload,
}


class Resolver:
    """Takes changes of its inputs, and returns the changed rows on :meth:`flush`.

    Args:
        find_service: Looks a Service up when it is first needed. Changes still need
            :meth:`set_service`, which ignores Services that are not in use.
        find_secret: The same for secrets.
    """

    def __init__(
        self,
        settings: GatewaySettings,
        find_service: Callable[[str], ServiceFacts | None] | None = None,
        find_secret: Callable[[str], SecretFacts | None] | None = None,
    ) -> None:
        self._state = State(settings, find_service, find_secret)
        self.objects: Mapping[str, GatewayObject] = self._state.objects.values
        self.parts: Mapping[GatewayKey, GatewayPart] = self._state.parts.rows
        self.workloads: Mapping[str, GatewayWorkload] = self._state.workloads.rows
        self.statuses: Mapping[str, GatewayObjectStatus] = self._state.statuses.rows

    def put(self, found: GatewayObject) -> None:
        """Add or replace an object."""
        self._state.objects.set(found.key, found)
        self._schedule(found)

    def delete(self, key: str) -> None:
        """Remove an object, if it exists."""
        if found := self.objects.get(key):
            self._state.objects.set(key, None)
            self._schedule(found)

    def date_claims(self, ingress: objects.Ingress, now_ns: int) -> tuple[tuple[str, int], ...]:
        """Return the claims of a new version. Those that its namespace has keep their time."""
        times = ((host, held_since(self._state, ingress.namespace, host)) for host in ingress.hosts)
        return tuple((host, now_ns if since_ns is None else since_ns) for host, since_ns in times)

    def needs_service(self, name: str) -> bool:
        """Return True if the rows depend on the Service ``namespace/name``."""
        return name in self._state.services.readers

    def set_service(self, name: str, facts: ServiceFacts | None) -> None:
        """Update a backend's Service or a gateway's own. None means that it does not exist."""
        self._state.services.set(name, facts)

    def set_secret(self, name: str, facts: SecretFacts | None) -> None:
        """Update a secret. None means that it does not exist."""
        self._state.secrets.set(name, facts)

    def set_serving(self, gateway: str, serving: Serving | None) -> None:
        """Update what a gateway's replicas report."""
        self._state.serving.set(gateway, serving)
        self._state.graph.schedule(Stage.REPORTS, gateway)

    def steps(self) -> Iterator[None]:
        """Do the work of the next flush in small steps. The caller may abandon them."""
        return self._state.graph.run([partial(self._run, stage) for stage in Stage])

    def flush(self) -> Changes:
        """Bring the tables up to date, and return their changes."""
        state = self._state
        for _ in self.steps():
            pass
        return Changes(state.parts.drain(), state.workloads.drain(), state.statuses.drain())

    def _schedule(self, found: GatewayObject) -> None:
        for stage in _OBJECT_STEPS.get(type(found), ()):
            self._state.graph.schedule(stage, found.key)

    def _run(self, stage: Stage, key: str) -> None:
        if stage in _OTHER_STEPS:
            _OTHER_STEPS[stage](self._state, key)
        elif found := self.objects.get(key):
            _OBJECT_STEPS[type(found)][stage](self._state, found)
