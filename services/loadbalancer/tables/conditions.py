"""Computes the status conditions of pod pools and local redirect policies. No I/O."""

from typing import Final

from cilia.contracts.announcements import Condition
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.model.allocation.index import assign
from cilia.model.allocation.pod_pools import AddressSpace, PoolConflict
from cilia.model.balancing.warnings import describe_unused_parts

READY: Final = "Ready"


def ready_condition(reason: str, problem: str, remark: str = "") -> Condition:
    """Return the condition ``Ready``, which is false for ``reason`` if there is a problem."""
    return (
        Condition(READY, False, reason, problem, is_problem=True) if problem else Condition(READY, True, READY, remark)
    )


def pod_pool_condition(spec: PodPoolSpec, space: AddressSpace) -> Condition:
    """Return whether ipam has applied a pod pool."""
    try:
        pending = "the ipam component has not applied this pool yet" if space.changes_for(spec.name, spec) else ""
    except PoolConflict as conflict:
        return ready_condition("Conflict", str(conflict))
    return ready_condition("Pending", pending, "; ".join(describe_unused_parts(spec)))


class Conditions:
    """Rows of the table ``conditions``, by object key."""

    def __init__(self) -> None:
        self.rows: dict[str, tuple[Condition, ...]] = {}
        self._changed: dict[str, tuple[Condition, ...] | None] = {}

    def set(self, key: str, condition: Condition | None) -> None:
        """Set an object's condition; None removes its row."""
        if (row := (condition,) if condition else None) != self.rows.get(key):
            assign(self.rows, key, row)
            self._changed[key] = row

    def take_changes(self) -> dict[str, tuple[Condition, ...] | None]:
        """Return the rows that changed since the last call."""
        changed, self._changed = self._changed, {}
        return changed
