"""Completes the status of Gateways and ListenerSets with their routes, addresses and replicas."""

from collections.abc import Sequence
from typing import Final

from cilia.contracts.gateways import GatewayKey, GatewayObjectStatus, ListenerStatus
from cilia.model.gateway.inputs import ServiceFacts
from cilia.model.gateway.objects import Gateway, ListenerSet
from cilia.model.gateway.resolution.conditions import Fault, condition, fault_if, flag
from cilia.model.gateway.resolution.gateways import check_all_valid, requested_addresses
from cilia.model.gateway.resolution.state import CheckedListener, State

_PENDING: Final = Fault("Pending", "no replica serves it yet")


def index_report(state: State, gateway: str) -> None:
    """Split the replicas' report, so that a refused route does not affect other routes."""
    if (serving := state.serving.values.get(gateway)) is not None:
        state.unready.add(gateway, None if serving.is_programmed else fault_if("Pending", serving.obstacle) or _PENDING)
        for name, reason in serving.refused:
            state.refused.add(GatewayKey(gateway, name), reason)


def check_replicas(state: State, gateway: str) -> Fault | None:
    """Return why a gateway's replicas do not serve it."""
    return next(iter(state.unready.get(gateway)), _PENDING)


def find_addresses(state: State, gateway: str, wanted: Sequence[str] = ()) -> tuple[tuple[str, ...], Fault | None]:
    """Return a gateway's addresses, and a fault if it lacks any."""
    service = state.services.get(gateway) or ServiceFacts()
    cause = f": {service.problem}" if service.problem else ""
    if missing := ", ".join(each for each in wanted if each not in service.addresses):
        return service.addresses, Fault("AddressNotUsable", f"Service {gateway} has not received {missing}{cause}")
    if not service.addresses:
        return (), Fault("AddressNotAssigned", f"Service {gateway} has no address{cause}")
    return service.addresses, None


def report_owner(state: State, owner: Gateway | ListenerSet) -> None:
    """Write the status of a Gateway or a ListenerSet."""
    if (checked := state.checked.one(owner.key)) is None:
        if isinstance(owner, ListenerSet):
            state.report_unused(owner, str(owner.parent))
        return
    addresses: tuple[str, ...] = ()
    unserved = checked.fault
    if isinstance(owner, Gateway):
        addresses, unreachable = find_addresses(state, checked.gateway, requested_addresses(owner))
        unserved = Fault("Invalid", unserved.message) if unserved else unreachable
    partly = () if checked.fault else flag("Accepted", check_all_valid(checked.listeners))
    programmed = condition("Programmed", unserved or check_replicas(state, checked.gateway))
    status = GatewayObjectStatus(
        owner.generation,
        (*(partly or (condition("Accepted", checked.fault),)), programmed, *checked.conditions),
        tuple(_report_listener(state, checked.gateway, each) for each in checked.listeners),
        addresses=addresses,
        attached_listener_sets=checked.listener_sets,
        gateways=(checked.gateway,),
        warnings=owner.warnings + checked.warnings,
    )
    state.statuses.add(owner.key, status)


def _report_listener(state: State, gateway: str, listener: CheckedListener) -> ListenerStatus:
    slot = listener.slot
    fault = (
        listener.fault or fault_if("Invalid", state.find_refusal(gateway, slot.part)) or check_replicas(state, gateway)
    )
    conditions = (*listener.conditions, condition("Programmed", fault))
    return ListenerStatus(slot.name, conditions, slot.kinds, len(state.attached.get(slot.part)))
