"""Records in etcd that the API server has been read completely (docs/internals/recovery.md)."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from cilia.contracts.ids import history_of
from cilia.contracts.recovery import KUBERNETES
from cilia.replica.barrier import Barrier
from cilia.replica.marks import Step
from services.kubernetes.term import Term

POLL_SECONDS: Final = 0.1


async def report_import(
    barrier: Barrier, behind: Callable[[], str], passes: Sequence[Callable[[Term], Awaitable[None]]], term: Term
) -> None:
    """Record the API server as a source. In a recovery, first wait until it is imported.

    A new history of etcd always begins a new term, and so runs this function again.

    Args:
        behind: Returns why the watches are out of date, or an empty string.
        passes: Each waits until one kind of state in etcd matches the watches.
    """
    await barrier.wait_for(Step.REGISTERED)  # labels and some rules are accepted only for known nodes
    if barrier.is_recovering:
        while behind():  # noqa: ASYNC110 - the health of the watches has no event
            await asyncio.sleep(POLL_SECONDS)
        for wait_for_pass in passes:
            await wait_for_pass(term)
    await barrier.mark_read(history_of(term.revision), KUBERNETES)
    await asyncio.Event().wait()
