"""Attaches a route to listeners, and writes its rows and its status."""

from typing import Final

from cilia.contracts.gateway_routes import BackendProtocol, GatewayRoute, RouteAttachment
from cilia.contracts.gateways import GatewayObjectStatus, ParentStatus
from cilia.model.gateway.objects import GROUP, Reference, Route, TlsRoute
from cilia.model.gateway.resolution.backends import Backends
from cilia.model.gateway.resolution.conditions import Fault, condition, fault_if, flag
from cilia.model.gateway.resolution.references import selects_namespace
from cilia.model.gateway.resolution.state import Parent, Slot, State

_HTTP: Final = {"HTTPRoute": BackendProtocol.HTTP1, "GRPCRoute": BackendProtocol.HTTP2}
_PROTOCOLS: Final = _HTTP | {"UDPRoute": BackendProtocol.UDP}


def resolve_route(state: State, route: Route) -> None:
    """Resolve a route for those of its parents that are Cilia's."""
    chosen: list[tuple[str, Parent, Fault | None]] = []
    slots: dict[Slot, Parent] = {}
    warnings = [*route.warnings, *(() if route.parents else ("it has no effect without spec.parentRefs",))]
    for reference, text in route.parents:
        if reference.group == GROUP and (parent := state.parents.one(reference.key)):
            found, fault = _choose_slots(state, route, reference, parent)
            slots |= dict.fromkeys(found, Parent(parent.gateway, parent.ancestor))
            chosen.append((text, parent, fault))
        elif not route.is_imported:
            warnings.append(f"a parent has no effect: Cilia serves no {reference}")
    if route.is_imported and not chosen:
        return
    problems = [each.row.problem for each in route.rules if each.row.problem]
    unusable = route.problem or ("; ".join(problems) if len(problems) == len(route.rules) else "")
    dropped = fault_if("UnsupportedValue", "; ".join(f"Dropped Rule: {each}" for each in problems))
    for slot in () if unusable else slots:
        state.attached.add(slot.part, route.key)
    unresolved, refusals = _publish(state, route, slots)
    parents = []
    for text, parent, fault in chosen:
        rejected = fault or fault_if("UnsupportedValue", unusable or refusals.get(parent.gateway, ""))
        conditions = condition("Accepted", rejected), condition("ResolvedRefs", unresolved)
        parents.append(ParentStatus(text, conditions + flag("PartiallyInvalid", None if rejected else dropped)))
    status = GatewayObjectStatus(
        route.generation, parents=tuple(parents), gateways=tuple(sorted(refusals)), warnings=tuple(warnings)
    )
    state.statuses.add(route.key, status)


def _choose_slots(state: State, route: Route, reference: Reference, parent: Parent) -> tuple[list[Slot], Fault | None]:
    slots = [each for each in parent.slots if reference.section in ("", each.name) and reference.port in (0, each.port)]
    if not slots:
        wanted = (f" {reference.section}" if reference.section else "") + (
            f" on port {reference.port}" if reference.port else ""
        )
        return [], Fault("NoMatchingParent", f"{reference} serves no listener{wanted}")
    slots = [
        each
        for each in slots
        if route.kind in each.kinds and selects_namespace(state, each.namespaces, route.namespace)
    ]
    if not slots:
        text = f"no chosen listener of {reference} allows {route.kind}s from the namespace {route.namespace}"
        return [], Fault("NotAllowedByListeners", text)
    if not (slots := [each for each in slots if _intersect(each.hostname, route.hostnames)]):
        text = f"no chosen listener of {reference} matches {', '.join(route.hostnames)}"
        return [], Fault("NoMatchingListenerHostname", text)
    return slots, None


def _intersect(listener: str, hostnames: tuple[str, ...]) -> list[str]:
    def covers(wide: str, narrow: str) -> bool:
        return wide in ("", narrow) or (wide.startswith("*") and narrow.endswith(wide[1:]))

    pairs = (pair for each in hostnames or ("",) for pair in ((each, listener), (listener, each)))
    return sorted({narrow for wide, narrow in pairs if covers(wide, narrow)})


def _publish(state: State, route: Route, slots: dict[Slot, Parent]) -> tuple[Fault | None, dict[str, str]]:
    """Write a route's rows. Return its first bad reference, and each gateway's refusal, if any."""
    groups: dict[tuple[Parent, bool], list[RouteAttachment]] = {}
    for slot in sorted(each for each in slots if each.has_row and not route.problem):
        attachment = RouteAttachment(slot.part, tuple(filter(None, _intersect(slot.hostname, route.hostnames))))
        # A BackendTLSPolicy must not encrypt a connection that passes through.
        groups.setdefault((slots[slot], isinstance(route, TlsRoute) and slot.terminates_tls), []).append(attachment)
    backends, refusals = Backends(state, route, _PROTOCOLS.get(route.kind, BackendProtocol.TCP)), dict[str, str]()
    for rule in () if groups else route.rules:
        backends.resolve(rule)
    for (parent, is_terminated), attachments in groups.items():
        backends.uses_tls_policies, backends.services = is_terminated or route.kind in _HTTP, set()
        name = f"{route.key}#terminated" if is_terminated else route.key
        if rules := tuple(backends.resolve(each) for each in route.rules if each.row.matches):
            state.publish(
                parent.gateway, name, GatewayRoute(route.key, tuple(attachments), rules, route.created_seconds)
            )
        for service in backends.services:
            state.users.add(service, parent)
        refusals[parent.gateway] = refusals.get(parent.gateway) or state.find_refusal(parent.gateway, name)
    return next(iter(backends.faults), None), refusals
