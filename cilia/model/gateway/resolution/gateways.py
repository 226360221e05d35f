"""Resolves a Gateway with its class and its ListenerSets."""

import json

from cilia.contracts.gateways import (
    CONTROLLER_NAME,
    GATEWAY_NAME_LABEL,
    PROBE_PORT,
    GatewayObjectStatus,
    GatewayOptions,
    GatewayWorkload,
)
from cilia.model.balancing.annotations import IPS
from cilia.model.gateway.inputs import CLASS_NAME
from cilia.model.gateway.objects import GROUP, ClassConfig, Gateway, GatewayClass, ListenerSet, Reference
from cilia.model.gateway.resolution.conditions import Fault, condition, fault_if, flag
from cilia.model.gateway.resolution.listeners import Listeners, Owner, socket_of
from cilia.model.gateway.resolution.references import check_certificate, selects_namespace
from cilia.model.gateway.resolution.state import Checked, CheckedListener, Parent, State
from cilia.model.gateway.resolution.workloads import HIDDEN_CLIENTS, build_port, build_service, shorten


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
    return fault_if("Invalid", problem)
