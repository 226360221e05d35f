"""The identity component's part in a recovery (docs/internals/recovery.md)."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.node_addresses import address_keys
from cilia.contracts.pod_criteria import counted_keys
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Refused
from cilia.store.replica.barrier import Barrier, Recovering
from cilia.store.replica.live_rows import LiveRows
from cilia.store.replica.marks import Step
from services.identity.cache import IdentityCache
from services.identity.holds import held_key

POLL_SECONDS: Final = 0.05
NEW_POD_SECONDS: Final = 1.0
"""Time for which a new pod's request waits for the end of a recovery, before it is refused."""


async def report_identities_ready(barrier: Barrier, is_settled: Callable[[], Awaitable[bool]]) -> None:
    """In each recovery, record when the imported objects have all identities, on the leader."""
    while True:
        marks = barrier.marks
        if not (marks.has(Step.IMPORTED) and marks.is_before(Step.SETTLED)):
            await barrier.changed.wait()
            continue
        if await is_settled():
            await barrier.mark(marks.history, Step.SETTLED)
        await asyncio.sleep(POLL_SECONDS)


async def delay_during_recovery(barrier: Barrier, is_absent: Callable[[], bool]) -> None:
    """Delay a new or relabelled pod during a recovery, because other nodes would not learn of it.

    Args:
        is_absent: Returns True while the pod's node has yet to finish its own recovery.

    Raises:
        Refused: The recovery goes on.
    """
    if is_absent():
        await asyncio.sleep(NEW_POD_SECONDS)
    elif barrier.is_recovering:
        await finishes_within(NEW_POD_SECONDS, barrier.wait_for())
    if barrier.is_recovering or is_absent():
        raise Refused(Problem(ProblemCode.BUSY, str(Recovering())))


async def delay_until_registered(barrier: Barrier) -> None:
    """Delay a new identity until the agents have claimed the numbers that their pods have.

    Raises:
        Refused: The recovery still waits for agents.
    """
    if barrier.is_before(Step.REGISTERED) and not await finishes_within(
        NEW_POD_SECONDS, barrier.wait_for(Step.REGISTERED)
    ):
        raise Refused(Problem(ProblemCode.BUSY, str(Recovering())))


def rows_to_restore(keys: Keys, cache: IdentityCache) -> LiveRows:
    """Return the cached rows that must survive a restore.

    These are the endpoints, their identities, and the cluster ID with its bit width. They must not
    revert to the backup, because the pods are still running. Records of remote clusters are left
    out, because the mesh component imports them again. See :mod:`cilia.store.replica.live_rows`.
    """

    def rows() -> Iterator[tuple[str, bytes]]:
        if cache.numbering_revision:
            yield keys.numbering, msgspec.json.encode(cache.numbering)
        for number, canonical in cache.identities.items():
            yield keys.identity(number), canonical.encode()
            # A legacy identity and its replacement share this key.
            yield keys.identity_value(canonical), str(cache.identity_of(canonical) or number).encode()
        yield from ((key, b"") for key in cache.uses)
        yield from ((keys.identity_unused(number), b"") for number in cache.marks)
        yield from ((held_key(keys, criterion), b"") for criterion in cache.addresses.held)
        yield from ((counted_keys(keys) + str(criterion), b"") for criterion in cache.criteria.held)
        for address, stored in cache.addresses.stored.items():
            yield address_keys(keys) + address, msgspec.json.encode(stored.labels)
        for row in cache.endpoints.rows:
            yield keys.endpoint(row.node, row.id), msgspec.json.encode(row)

    return LiveRows((keys.all_identities, keys.endpoints), rows)
