"""Resolves a Gateway with its class and its ListenerSets."""

import json
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from cilia.contracts.gateways import (
    CONTROLLER_NAME,
    GATEWAY_NAME_LABEL,
    PROBE_PORT,
    GatewayListener,
    GatewayObjectStatus,
    GatewayOptions,
    GatewayWorkload,
    ListenerProtocol,
)
from cilia.model.balancing.annotations import IPS
from cilia.model.gateway.exposure import describe_exposure
from cilia.model.gateway.inputs import CLASS_NAME
from cilia.model.gateway.matching.hosts import covering_patterns
from cilia.model.gateway.objects import (
    GROUP,
    ClassConfig,
    ClientValidation,
    Gateway,
    GatewayClass,
    Listener,
    ListenerSet,
    Reference,
)
from cilia.model.gateway.resolution.conditions import Fault, condition, fault_if, flag
from cilia.model.gateway.resolution.references import check_certificate, find_authorities, selects_namespace
from cilia.model.gateway.resolution.state import Checked, CheckedListener, Parent, Slot, State
from cilia.model.gateway.resolution.workloads import HIDDEN_CLIENTS, build_port, build_service, shorten

_REQUESTS: Final = ("HTTPRoute", "GRPCRoute")
_KINDS: Final = {
    "HTTP": _REQUESTS,
    "HTTPS": _REQUESTS,
    "TLS": ("TLSRoute",),
    "TCP": ("TCPRoute",),
    "UDP": ("UDPRoute",),
}
Owner = Gateway | ListenerSet


def _find_config(state: State, found: GatewayClass) -> tuple[ClassConfig, Fault | None]:
    target, problem = found.parameters, found.problem
    if target is None:
        pass
    elif target[:2] != ("cilium.io", ClassConfig.kind) or not target.namespace:
        problem = f"parametersRef must name a {ClassConfig.kind} and its namespace, not {target}"
    elif (config := state.find(ClassConfig, target.namespace, target.name)) and not config.problem:
        return config, None
    else:
        problem = f"{target}: {config.problem}" if config else f"{target} does not exist"
    return ClassConfig(name=""), fault_if("InvalidParameters", problem)


def report_class(state: State, found: GatewayClass | ClassConfig) -> None:
    """Write the status of one of Cilia's classes, or of a class's configuration."""
    if isinstance(found, ClassConfig):
        fault = fault_if("Invalid", found.problem)
    elif found.controller == CONTROLLER_NAME:
        _, fault = _find_config(state, found)
    else:
        state.report_unused(found, f"controller {found.controller}, only {CONTROLLER_NAME}")
        return
    status = GatewayObjectStatus(found.generation, (condition("Accepted", fault),), warnings=found.warnings)
    state.statuses.add(found.key, status)


def resolve_gateway(state: State, gateway: Gateway) -> None:
    """Write a Gateway's options, listeners and workload, if its class is Cilia's."""
    found = state.find(GatewayClass, "", gateway.class_name)
    if found is None and gateway.class_name == CLASS_NAME and not gateway.is_imported:
        found = GatewayClass(name=CLASS_NAME, controller=CONTROLLER_NAME)
    if found is None or found.controller != CONTROLLER_NAME:
        state.report_unused(gateway, f"GatewayClass {gateway.class_name}")
        return
    name = f"{gateway.namespace}/{shorten('cilium-gateway-' + gateway.name)}"
    parent = Parent(name, Reference(GROUP, gateway.kind, gateway.namespace, gateway.name))
    sets, (config, fault) = _admit_sets(state, gateway, parent), _find_config(state, found)
    unbuilt = _draft_workload(state, gateway, name, config, sets)
    fault = _check_gateway(gateway) or fault or unbuilt
    listeners = Listeners(state, gateway, name, fault)
    listeners.find_overlaps([gateway, *sets])
    own, attached = listeners.add(gateway), 0
    for each in sets:
        added = listeners.add(each)
        rejected = Fault("ParentNotAccepted", fault.message) if fault else _check_any_valid(added)
        _record(state, each, parent, Checked(name, rejected, added))
        attached += rejected is None
    unresolved = _publish_options(state, gateway, name)
    is_lax = any(each.is_optional for each in gateway.validations)
    lax = Fault("ConfigurationChanged", "clients without a valid certificate are allowed") if is_lax else None
    conditions = condition("ResolvedRefs", unresolved), *flag("InsecureFrontendValidationMode", lax, is_problem=False)
    warnings = (HIDDEN_CLIENTS,) if json.loads(config.service).get("externalTrafficPolicy") == "Cluster" else ()
    fault = fault or (None if attached else _check_any_valid(own))
    _record(state, gateway, parent, Checked(name, fault, own, conditions, attached, warnings))


def _record(state: State, owner: Owner, parent: Parent, checked: Checked) -> None:
    state.parents.add(owner.key, parent._replace(slots=tuple(each.slot for each in checked.listeners)))
    state.checked.add(owner.key, checked)


def _admit_sets(state: State, gateway: Gateway, parent: Parent) -> list[ListenerSet]:
    admitted = []
    for each in sorted(state.listener_sets.get(gateway.key), key=lambda each: each.seniority):
        fault = fault_if("Invalid", each.problem)
        if not selects_namespace(state, gateway.listener_namespaces, each.namespace):
            fault = Fault(
                "NotAllowed", f"spec.allowedListeners of {each.parent} excludes the namespace {each.namespace}"
            )
        if fault:
            _record(state, each, parent, Checked(parent.gateway, fault))
        else:
            admitted.append(each)
    return admitted


def _check_gateway(gateway: Gateway) -> Fault | None:
    for kind, _ in gateway.addresses:
        if kind != "IPAddress":
            return Fault("UnsupportedAddress", f"spec.addresses: the type {kind} is not supported; use IPAddress")
    if gateway.parameters:
        text = f"spec.infrastructure.parametersRef: {gateway.parameters}: only a GatewayClass can have parameters"
        return Fault("InvalidParameters", text)
    return fault_if("Invalid", gateway.problem)


def check_all_valid(listeners: tuple[CheckedListener, ...]) -> Fault | None:
    """Return a fault that names the listeners that do not serve."""
    texts = (f"listener {each.slot.name}: {each.fault.message}" for each in listeners if each.fault)
    return fault_if("ListenersNotValid", "; ".join(texts))


def _check_any_valid(listeners: tuple[CheckedListener, ...]) -> Fault | None:
    return check_all_valid(listeners) if all(each.fault for each in listeners) else None


def _publish_options(state: State, gateway: Gateway, name: str) -> Fault | None:
    target, settings = gateway.client_certificate, state.settings
    fault = check_certificate(state, name, gateway, target, "InvalidClientCertificateRef") if target else None
    secret = target.target if target and not fault else ""
    state.publish(name, "", GatewayOptions(gateway.key, secret, settings.trusted_hops, settings.expects_proxy_protocol))
    return fault


def requested_addresses(gateway: Gateway) -> list[str]:
    """Return the IP addresses that a Gateway asks for."""
    return [value for kind, value in gateway.addresses if value and kind == "IPAddress"]


def _draft_workload(
    state: State, gateway: Gateway, name: str, config: ClassConfig, sets: list[ListenerSet]
) -> Fault | None:
    """Give the Service the ports of invalid listeners too, so that it keeps its address."""
    listeners = (*gateway.listeners, *(listener for each in sets for listener in each.listeners))
    sockets = sorted({socket_of(each) for each in listeners if each.port != PROBE_PORT}) or [(80, "TCP")]
    ports = [build_port(f"port-{port}{'-udp' if kind == 'UDP' else ''}", port, kind) for port, kind in sockets]
    spec = {
        "type": "LoadBalancer",
        "externalTrafficPolicy": state.settings.traffic_policy,
        "ports": ports,
        **json.loads(config.service),
    }
    annotations = gateway.annotations + config.annotations
    if addresses := requested_addresses(gateway):
        annotations += ((IPS, ",".join(addresses)),)
    if ":" in dict(annotations).get(IPS, "") and "ipFamilies" not in spec:
        spec.setdefault("ipFamilyPolicy", "PreferDualStack")
    short = shorten(gateway.name, allows_dots=True)
    labels = (*gateway.labels, ("io.cilium.gateway/owning-gateway", short), (GATEWAY_NAME_LABEL, short))
    service, problem = build_service(name, spec, labels, annotations)
    draft = GatewayWorkload(
        gateway.key,
        service,
        state.settings.replicas,
        labels=gateway.labels,
        annotations=gateway.annotations,
        is_imported=gateway.is_imported,
    )
    state.drafts.add(name, draft)
    if annotations and (facts := state.services.get(name)):
        problem = problem or describe_exposure(annotations, facts.public_address)
    return fault_if("Invalid", problem)


# Merges the listeners of a Gateway and its ListenerSets, and finds their conflicts.


def socket_of(listener: Listener) -> tuple[int, str]:
    """Return a listener's port and transport protocol."""
    return listener.port, "UDP" if listener.protocol == "UDP" else "TCP"


def _family(listener: Listener) -> str:
    return "TLS" if listener.protocol == "HTTPS" else listener.protocol


@dataclass(slots=True)
class Listeners:
    """The listeners of one gateway. An owner that is added earlier wins a conflict."""

    state: State
    gateway: Gateway
    id: str
    fault: Fault | None
    """Closes all listeners."""
    _families: dict[tuple[int, str], set[str]] = field(default_factory=dict)
    _hosts: dict[tuple[tuple[int, str], str], list[str]] = field(default_factory=dict)
    _overlaps: dict[str, str] = field(default_factory=dict)

    def find_overlaps(self, owners: list[Owner]) -> None:
        """Note the TLS listeners whose host name covers, or is covered by, another on the port."""
        parts: dict[tuple[int, str], str] = {}
        for owner in owners:
            for each in owner.listeners:
                if _family(each) == "TLS":
                    parts.setdefault((each.port, each.hostname), f"{owner.key}#{each.name}")
        for (port, hostname), part in parts.items():
            for pattern in covering_patterns(hostname):
                if (wider := parts.get((port, pattern), part)) != part:
                    self._overlaps.setdefault(part, f"its host names overlap those of the listener {wider}")
                    self._overlaps.setdefault(wider, f"its host names overlap those of the listener {part}")

    def add(self, owner: Owner) -> tuple[CheckedListener, ...]:
        """Publish an owner's listeners. Those that conflict with each other all lose."""
        usable = {f"{owner.key}#{each.name}": each for each in owner.listeners if each.protocol in _KINDS}
        for part, each in [item for item in usable.items() if not self._find_conflict(*item)]:
            self._families.setdefault(socket_of(each), set()).add(_family(each))
            self._hosts.setdefault((socket_of(each), each.hostname), []).append(part)
        return tuple(self._check(owner, each) for each in owner.listeners)

    def _find_conflict(self, part: str, listener: Listener) -> Fault | None:
        if others := self._families.get(socket_of(listener), set()) - {_family(listener)}:
            return Fault("ProtocolConflict", f"another listener uses port {listener.port} for {min(others)}")
        if others := set(self._hosts.get((socket_of(listener), listener.hostname), ())) - {part}:
            return Fault("HostnameConflict", f"the listener {min(others)} has the same port and host name")
        return None

    def _check(self, owner: Owner, listener: Listener) -> CheckedListener:
        part, (kinds, unresolved) = f"{owner.key}#{listener.name}", _check_kinds(listener)
        conflict = self._find_conflict(part, listener) if listener.protocol in _KINDS else None
        rejected, has_row = _check_support(listener) or conflict, self._holds_host(part, listener)
        broken = None if kinds else unresolved
        if has_row:
            row = GatewayListener(
                owner.key, listener.name, listener.port, ListenerProtocol(listener.protocol), listener.hostname
            )
            secured, bad_secret, bad_authority = self._secure(owner, listener, row)
            if bad_authority and not secured.client_authorities:
                rejected = rejected or Fault("NoValidCACertificate", bad_authority.message)
            unresolved = bad_secret or bad_authority or unresolved
            broken = broken or (None if secured.certificates else bad_secret)
            is_closed = rejected or broken or self.fault
            self.state.publish(self.id, part, replace(row, is_closed=True) if is_closed else secured)
        cause = rejected or broken or self.fault
        overlap = fault_if("OverlappingHostnames", self._overlaps.get(part, ""))
        flags = *flag("Conflicted", conflict), *flag("OverlappingTLSConfig", overlap, is_problem=False)
        terminates = bool(listener.certificates)
        return CheckedListener(
            Slot(
                part, listener.name, listener.port, listener.hostname, kinds, listener.namespaces, terminates, has_row
            ),
            (condition("Accepted", rejected), condition("ResolvedRefs", unresolved), *flags),
            conflict or (Fault("Invalid", cause.message) if cause else None),
        )

    def _holds_host(self, part: str, listener: Listener) -> bool:
        """Return True if the listener has the one row for its port and host, even a closed one."""
        is_first = self._hosts.get((socket_of(listener), listener.hostname), [""])[0] == part
        return is_first and len(self._families[socket_of(listener)]) == 1 and listener.port != PROBE_PORT

    def _secure(
        self, owner: Owner, listener: Listener, row: GatewayListener
    ) -> tuple[GatewayListener, Fault | None, Fault | None]:
        """Add the usable certificates and CAs to a row. Also return the first fault of each."""
        faults = {
            each: check_certificate(self.state, self.id, owner, each, "InvalidCertificateRef")
            for each in listener.certificates
        }
        applicable = (each for each in self.gateway.validations if faults and each.port in (0, listener.port))
        validation = max(applicable, default=ClientValidation(0))
        authorities, fault = find_authorities(
            self.state, self.gateway, validation.authorities, "InvalidCACertificateKind"
        )
        secured = replace(
            row,
            certificates=tuple(each.target for each in faults if not faults[each]),
            client_authorities=authorities,
            allows_unverified_clients=validation.is_optional,
        )
        return secured, next(filter(None, faults.values()), None), fault


def _check_support(listener: Listener) -> Fault | None:
    if listener.port == PROBE_PORT:
        return Fault("PortUnavailable", f"port {PROBE_PORT} is reserved for the gateway's probes and metrics")
    return fault_if("UnsupportedValue" if listener.protocol in _KINDS else "UnsupportedProtocol", listener.problem)


def _check_kinds(listener: Listener) -> tuple[tuple[str, ...], Fault | None]:
    possible = _KINDS.get(listener.protocol, ())
    wrong = [each for each in listener.kinds if each.group != GROUP or each.kind not in possible]
    kinds = tuple(dict.fromkeys(each.kind for each in listener.kinds if each not in wrong))
    text = "; ".join(f"{each.kind}.{each.group} is not supported for {listener.protocol}" for each in wrong)
    return kinds if listener.kinds else possible, fault_if("InvalidRouteKinds", text)
