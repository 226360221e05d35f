"""Builds status conditions."""

from typing import Final, NamedTuple

from cilia.contracts.announcements import Condition

_MAX_MESSAGE: Final = 2048


class Fault(NamedTuple):
    """Why a condition is false."""

    reason: str
    message: str


def condition(name: str, fault: Fault | None) -> Condition:
    """Return a condition that is true unless there is a fault. Waiting is not a problem."""
    if fault is None:
        return Condition(name, True, name)
    return Condition(name, False, fault.reason, fault.message[:_MAX_MESSAGE], fault.reason != "Pending")


def flag(name: str, fault: Fault | None, *, is_problem: bool = True) -> tuple[Condition, ...]:
    """Return a condition that exists, and is true, only while there is a fault."""
    return (Condition(name, True, fault.reason, fault.message[:_MAX_MESSAGE], is_problem),) if fault else ()


def fault_if(reason: str, message: str) -> Fault | None:
    """Return a fault unless the message is empty."""
    return Fault(reason, message) if message else None
