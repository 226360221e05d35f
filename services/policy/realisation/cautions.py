"""Finds the policy revisions that would open a flow if one end enforced them first. No I/O.

Such a revision grants a permission in one direction, while some node may still lack a withdrawal in
the other direction, by that revision or an earlier one. Agents activate all other revisions at
once. See docs/internals/tables.md.
"""

from collections.abc import Callable
from typing import Final

from cilia.contracts.ids import Revision
from cilia.model.policy.engine.rules import EVERYTHING, Selector
from cilia.model.policy.engine.selectors import Peer, selects
from cilia.model.policy.engine.shifts import Shift

MAX_SELECTORS: Final = 256


class Cautions:
    """The revisions that need caution.

    Args:
        is_settled: Returns True if all nodes are known to enforce the withdrawals up to a revision.

    Attributes:
        latest: The latest such revision; 0 if there was none.
    """

    def __init__(self, is_settled: Callable[[Revision], bool]) -> None:
        self._is_settled = is_settled
        self._withdrawals = {False: Revision(0), True: Revision(0)}
        """The latest revision with a withdrawal, for ingress and for egress."""
        self._subjects: set[Selector] = set()
        self.latest = Revision(0)

    def record(self, revision: Revision, shift: Shift) -> None:
        """Record the newest revision, after the ledger has recorded it."""
        self._withdrawals |= dict.fromkeys(shift.withdrawals, revision)
        directions = {egress for _, egress in shift.grants}
        risky = {egress for egress in directions if not self._is_settled(self._withdrawals[not egress])}
        if risky:
            earlier = self._subjects if self.is_pending else set()
            subjects = earlier | {subject for subject, egress in shift.grants if egress in risky}
            self._subjects = subjects if len(subjects) <= MAX_SELECTORS else {EVERYTHING}
            self.latest = revision

    @property
    def is_pending(self) -> bool:
        """Whether some node may lack such a revision."""
        return bool(self.latest) and not self._is_settled(self.latest)

    def covering(self, revision: Revision) -> Revision:
        """Return the revision that the nodes must reach before the denials of ``revision`` hold.

        A node may skip a revision. If the next one moves a denial, only the other end enforces it.
        """
        return self.latest if self.latest > revision and self.is_pending else revision

    def concerns(self, pod: Peer) -> bool:
        """Return True if one of the pending revisions may have granted a pod a permission."""
        return any(selects(each, pod) for each in self._subjects)
