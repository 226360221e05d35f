"""Detects external changes to a kernel table that a reconciler manages.

Each entry is compared with the value that the agent wrote, and the reconciler repairs differences.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Generic

from services.agent.base.datapath.drift.reporter import Drift, summarise_drift
from services.agent.base.reconcile.plan import K, V
from services.agent.base.reconcile.reconciler import Reconciler


class ReconciledDrift(Generic[K, V]):
    """Checks a table for drift, and makes its reconciler repair the differences.

    Args:
        part: Name of the table in messages.
        read: Returns the objects in the kernel.
        in_thread: Runs a function in a worker thread.
        describe: Formats an object's key.
        state: Formats an object's value.
    """

    def __init__(
        self,
        part: str,
        reconciler: Reconciler[K, V],
        read: Callable[[], Mapping[K, V]],
        in_thread: Callable[..., Awaitable[Any]],
        *,
        describe: Callable[[K], str] = str,
        state: Callable[[V], str] = str,
    ) -> None:
        self._part = part
        self._reconciler = reconciler
        self._read = read
        self._in_thread = in_thread
        self._describe = describe
        self._state = state

    async def check_drift(self) -> list[Drift]:
        """Check and repair the table once, and return the differences."""
        self._reconciler.plan.begin_check()
        wrong = await self._reconciler.compare(await self._in_thread(self._read))
        described = (
            f"{self._describe(key)} was {self._format_value(present)}, not {self._format_value(written)}"
            for key, (present, written) in wrong.items()
        )
        return [summarise_drift(self._part, described, len(wrong))]

    def _format_value(self, value: V | None) -> str:
        return "missing" if value is None else self._state(value)
