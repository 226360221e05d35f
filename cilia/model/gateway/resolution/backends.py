"""Resolves references to Services, and the BackendTLSPolicies that apply to them."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from cilia.contracts.gateway_routes import BackendProtocol, Filters, RequestMirror, RouteBackend, RouteRule, Upstream
from cilia.contracts.gateways import GatewayObjectStatus, ParentStatus
from cilia.manifests.objects import write_json
from cilia.model.gateway.inputs import PortFacts, ServiceFacts
from cilia.model.gateway.objects import Backend, BackendTlsPolicy, GatewayObject, Mirror, Reference, Rule
from cilia.model.gateway.resolution.conditions import Fault, condition, fault_if
from cilia.model.gateway.resolution.references import check_grant, find_authorities
from cilia.model.gateway.resolution.state import State

_MAX_ANCESTORS: Final = 16
_TLS_PROTOCOLS: Final = ("https", "kubernetes.io/wss")


@dataclass(slots=True)
class Backends:
    """Resolves the backends of one object, and collects their faults."""

    state: State
    user: GatewayObject
    protocol: BackendProtocol
    uses_tls_policies: bool = False
    faults: list[Fault] = field(default_factory=list)
    services: set[str] = field(default_factory=set)
    """The Services whose BackendTLSPolicies apply."""

    def resolve(self, rule: Rule) -> RouteRule:
        """Return a rule with its backends and mirrors."""
        backends = tuple(map(self._resolve_backend, rule.backends))
        return replace(rule.row, backends=backends, filters=self._add_mirrors(rule.row.filters, rule.mirrors))

    def _resolve_backend(self, backend: Backend) -> RouteBackend:
        found = self._find_upstream(backend.reference)
        if isinstance(found, str):
            return RouteBackend(None, backend.weight, problem=found)
        filters = self._add_mirrors(backend.filters, backend.mirrors)
        return RouteBackend(found, backend.weight, None if filters == Filters() else filters)

    def _add_mirrors(self, filters: Filters, mirrors: tuple[Mirror, ...]) -> Filters:
        found = ((self._find_upstream(each.reference), each.per_million) for each in mirrors)
        return replace(
            filters, mirrors=tuple(RequestMirror(to, share) for to, share in found if isinstance(to, Upstream))
        )

    def _find_upstream(self, target: Reference) -> Upstream | str:
        port = self._find_port(target)
        if isinstance(port, Fault):
            self.faults.append(port)
            return port.message
        is_h2c = self.protocol is BackendProtocol.HTTP1 and port.app_protocol == "kubernetes.io/h2c"
        upstream = Upstream(target.target, port.port, BackendProtocol.HTTP2 if is_h2c else self.protocol)
        if not self.uses_tls_policies:
            return upstream
        self.services.add(target.target)
        if policy := _find_policy(self.state, target.target, port.name) or _find_policy(self.state, target.target, ""):
            authorities, rejected, _ = _check_policy(self.state, policy)
            if rejected:  # the policy's status reports it
                return f"{policy.key} is invalid: {rejected.message}"
            return replace(upstream, tls=replace(policy.tls, authorities=authorities))
        if stray := _find_stray_policy(self.state, target):
            self.faults.append(Fault("UnsupportedProtocol", stray))
            return stray
        if port.app_protocol.lower() in _TLS_PROTOCOLS:
            self.faults.append(
                Fault("UnsupportedProtocol", f"{target} needs a BackendTLSPolicy for {port.app_protocol}")
            )
            return self.faults[-1].message
        return upstream

    def _find_port(self, target: Reference) -> PortFacts | Fault:
        if target[:2] != ("", "Service"):
            return Fault("InvalidKind", f"{target} is not a Service")
        if fault := check_grant(self.state, self.user, target):
            return fault
        if (service := self.state.services.get(target.target)) is None:
            return Fault("BackendNotFound", f"{target} does not exist, or has the unsupported type ExternalName")
        transport, wanted = "UDP" if self.protocol is BackendProtocol.UDP else "TCP", target.section or target.port
        found = (each for each in service.ports if each.protocol == transport and wanted in (each.name, each.port))
        return next(found, Fault("BackendNotFound", f"{target} has no {transport} port {wanted}"))


def services_of(policy: BackendTlsPolicy) -> list[Reference]:
    """Return the targets of a policy that are Services."""
    return [each for each in policy.targets if each[:2] == ("", "Service")]


def _find_policy(state: State, service: str, port_name: str) -> BackendTlsPolicy | None:
    return min(state.tls_policies.get((service, port_name)), key=lambda each: each.seniority, default=None)


def _find_stray_policy(state: State, target: Reference) -> str:
    """Describe a policy that may be meant for a Service's port, which then gets no clear text."""
    if aimless := state.aimless_policies.get(target.namespace):
        return f"{min(aimless)} may apply to {target}, but its targets cannot be read"
    names = {each.name for each in (state.services.get(target.target) or ServiceFacts()).ports}
    for section, key in sorted(state.tls_sections.get(target.target)):
        if section not in names:
            return f"{key} is for the port {section} of {target}, which has no such port"
    return ""


def _check_policy(state: State, policy: BackendTlsPolicy) -> tuple[str, Fault | None, Fault | None]:
    """Return a policy's CA certificates, and the faults for Accepted and for ResolvedRefs."""
    authorities, unresolved = find_authorities(state, policy, policy.authorities, "InvalidKind")
    if unresolved and not authorities:
        return "", Fault("NoValidCACertificate", unresolved.message), unresolved
    return authorities, fault_if("Invalid", policy.problem), unresolved


def _check_targets(state: State, policy: BackendTlsPolicy) -> Iterator[Fault]:
    for target in services_of(policy):
        if (winner := _find_policy(state, target.target, target.section)) and winner.key != policy.key:
            yield Fault("Conflicted", f"the older {winner.key} applies to {target}")
        service = state.services.get(target.target)
        if service and target.section and all(each.name != target.section for each in service.ports):
            yield Fault("TargetNotFound", f"{target} has no port named {target.section}")


def report_policy(state: State, policy: BackendTlsPolicy) -> None:
    """Write a policy's status for each Gateway that uses one of its Services."""
    users = sorted({user for target in services_of(policy) for user in state.users.get(target.target)})
    if not users:
        state.report_unused(policy, "route to its Services")
        return
    _, rejected, unresolved = _check_policy(state, policy)
    conditions = (
        condition("Accepted", next(_check_targets(state, policy), rejected)),
        condition("ResolvedRefs", unresolved),
    )
    references = ({key: value for key, value in user.ancestor._asdict().items() if value} for user in users)
    status = GatewayObjectStatus(
        policy.generation,
        parents=tuple(ParentStatus(write_json(each), conditions) for each in references)[:_MAX_ANCESTORS],
        gateways=tuple(user.gateway for user in users),
        warnings=policy.warnings,
    )
    state.statuses.add(policy.key, status)
