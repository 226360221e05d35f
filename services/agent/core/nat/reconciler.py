"""Keeps the BPF map of CIDRs that are exempt from masquerading up to date.

New CIDRs are written immediately. After an agent restart, stale CIDRs are deleted only once the
full list of nodes has arrived.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final, Protocol

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from services.agent.base.address import Prefix, cidr_of
from services.agent.base.reconcile.plan import Plan
from services.agent.base.reconcile.reconciler import Reconciler, Target
from services.agent.core.nat.desired import NonMasqueradeCidrs

BATCH_SIZE: Final = 4096


class NonMasqueradeTable(Target[Prefix, int], Protocol):
    """Kernel table of prefixes, such as :class:`NonMasqueradeMap`."""

    def read(self) -> dict[Prefix, int]:
        """Return all prefixes in the table."""
        ...


class NonMasqueradeReconciler(Reconciler[Prefix, int]):
    """Reconciles cilia_non_masquerade with the desired prefixes.

    The supervisor runs ``run`` and ``prune``. Pass changes of the nodes table to ``feed``.
    """

    def __init__(
        self, cidrs: NonMasqueradeCidrs, table: NonMasqueradeTable, wait_complete: Callable[[], Awaitable[None]]
    ) -> None:
        plan = Plan(cidrs.desired, table.read(), matches=lambda present, wanted: True)
        super().__init__(
            "non-masquerade CIDR",
            plan,
            table,
            cidrs.take_changes,
            batch=BATCH_SIZE,
            wait_complete=wait_complete,
            describe=cidr_of,
        )
        self._cidrs = cidrs

    def feed(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Apply changes of the nodes table."""
        self._cidrs.feed(upserts, removes)
        self.wake()
