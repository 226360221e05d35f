"""Limits the CPU cost of checking kernel tables for external changes (drift): the more entries a
table has, the less often it is checked.
"""

from collections.abc import Callable, Iterable
from typing import Final

from services.agent.base.datapath.drift.loop import DriftCheck
from services.agent.base.datapath.drift.reporter import Drift

ENTRIES_PER_CHECK: Final = 4096
"""Entries that one round of a drift loop may read from a table, on average."""
DECODED_PER_CHECK: Final = 256
"""The limit for a check that decodes each entry, which takes much longer."""


def throttle_check(look: DriftCheck, count_entries: Callable[[], int], per_look: int = ENTRIES_PER_CHECK) -> DriftCheck:
    """Return a check that runs ``look`` once in every ``count_entries() / per_look`` calls."""
    credit = 0

    async def look_if_due() -> Iterable[Drift]:
        nonlocal credit
        credit += per_look
        if credit < count_entries():
            return ()
        found = await look()
        credit = 0  # not after a failure, so that the next call retries
        return found

    return look_if_due
