"""Runs a component's leader-only tasks, such as publishing updates, while this replica leads."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, Protocol

from cilia.contracts.keys import Keys
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.cancellation import CLEANUP_SECONDS, cancel_all
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Compare, value_is
from cilia.table.publisher import TablePublisher

log = logging.getLogger(__name__)

FIRST_DELAY_SECONDS: Final = 0.5
MAX_DELAY_SECONDS: Final = 2.0


def leader_fence(keys: Keys, service: str, replica: str) -> Compare:
    """Return the etcd transaction condition that ``replica`` is its component's leader."""
    return value_is(keys.leader(service), replica.encode())


class Candidate(Protocol):
    """A candidate in an election."""

    @property
    def changed(self) -> Broadcast:
        """Notified when ``leading`` or ``term`` may have changed."""
        ...

    @property
    def leading(self) -> bool:
        """True while this replica leads."""
        ...

    @property
    def term(self) -> int:
        """A number that changes each time this replica is elected."""
        ...


async def publish_while_elected(election: Candidate, publishers: Sequence[TablePublisher[Any, Any]]) -> None:
    """Publish the tables while this replica is the leader, until cancelled.

    Two overlapping leaders are harmless, because each delta names the sequence that precedes it and
    carries the latest state of its rows.
    """
    leading = False
    while True:
        if election.leading != leading:
            leading = election.leading
            for publisher in publishers:
                if leading:
                    publisher.lead()
                else:
                    publisher.follow()
        await election.changed.wait()


async def run_while_elected(election: Candidate, run: Callable[[], Awaitable[None]]) -> None:
    """Run ``run`` whenever this replica is the leader, and restart it if it raises Unavailable."""
    backoff = Backoff(FIRST_DELAY_SECONDS, MAX_DELAY_SECONDS)
    while True:
        await election.changed.wait_until(lambda: election.leading)
        term, running = election.term, asyncio.ensure_future(run())
        running.add_done_callback(lambda _: election.changed.notify())
        try:
            while election.leading and election.term == term and not running.done():
                await election.changed.wait()
            if running.done():
                await running
            backoff.reset()
        except Unavailable as error:
            log.warning("failed to run this replica's tasks as the component's leader, will retry: %s", error)
            await backoff.sleep()
        finally:
            await cancel_all(running, again_seconds=CLEANUP_SECONDS)
