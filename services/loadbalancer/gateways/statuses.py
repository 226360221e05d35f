"""Reads the problems out of a gateway object's status, and marks unconfirmed listeners. No I/O."""

from collections.abc import Collection, Iterator
from typing import Final

from msgspec.structs import replace

from cilia.contracts.announcements import Condition
from cilia.contracts.gateways import GatewayObjectStatus
from cilia.contracts.kinds import kind_of

PROGRAMMED: Final = "Programmed"
_PENDING: Final = Condition(PROGRAMMED, False, "Pending", "the replicas have not confirmed the changed listeners yet")
_MAY_BE_UNUSED: Final = ("GatewayClass", "BackendTLSPolicy")


def describe_problems(key: str, status: GatewayObjectStatus | None) -> list[str]:
    """Return what is wrong with a stored object, apart from its address and its replicas."""
    if status is None:
        return []
    if not (status.conditions or status.parents or status.gateways or kind_of(key) in _MAY_BE_UNUSED):
        return list(status.warnings)  # they say why it attaches to nothing
    found = (text for text, each in _conditions_of(status) if each.is_problem and each.type != PROGRAMMED)
    return list(dict.fromkeys(found))


def describe_unprogrammed(status: GatewayObjectStatus | None) -> list[str]:
    """Return why an object, or one of its listeners, is not programmed."""
    conditions = _conditions_of(status) if status else ()
    return [text for text, each in conditions if each.type == PROGRAMMED and not each.status][:1]


def _conditions_of(status: GatewayObjectStatus) -> Iterator[tuple[str, Condition]]:
    groups = [("", status.conditions), *(("", each.conditions) for each in status.parents)]
    for prefix, conditions in groups + [(f"listener {each.name}: ", each.conditions) for each in status.listeners]:
        yield from ((prefix + (each.message or each.reason), each) for each in conditions)


def with_pending(status: GatewayObjectStatus, listeners: Collection[str]) -> GatewayObjectStatus:
    """Return a status in which some listeners, and so their object, are not programmed yet."""

    def pending(conditions: tuple[Condition, ...]) -> tuple[Condition, ...]:
        return tuple(_PENDING if each.type == PROGRAMMED and each.status else each for each in conditions)

    rows = (
        replace(each, conditions=pending(each.conditions)) if each.name in listeners else each
        for each in status.listeners
    )
    return replace(status, conditions=pending(status.conditions), listeners=tuple(rows))
