"""Delivers changes of the cluster's node list to the agent's subsystems in small batches.

This keeps a large change from blocking the event loop.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Final

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from cilia.runtime.concurrency.notify import Broadcast
from cilia.table.shard import Change
from services.agent.base.address import Prefix, prefix

BATCH_SIZE: Final = 32
FeedNodes = Callable[[Mapping[NodeName, Node], Iterable[NodeName]], None]
"""Receives changes of the nodes table: upserts and removals."""


class NodeFeed:
    """Progress of the readers, which may be behind the table.

    Attributes:
        has_more: More slices of the current change follow.
    """

    def __init__(self) -> None:
        self.has_more = False
        self._has_begun = False
        self._finished = Broadcast()

    async def deliver(self, change: Change[NodeName, Node], feed: FeedNodes) -> None:
        """Pass on a change. Removals come last, so that a block that moves keeps its route."""
        names, self._has_begun = [*change.upserts, *change.removes], True
        for first in range(0, len(names), BATCH_SIZE):
            some = names[first : first + BATCH_SIZE]
            upserts = {name: change.upserts[name] for name in some if name in change.upserts}
            self.has_more = first + BATCH_SIZE < len(names)
            feed(upserts, change.removes.intersection(some))
            if self.has_more:
                await asyncio.sleep(0)
        self._finished.notify()

    async def wait_idle(self) -> None:
        """Wait until no change is partly delivered."""
        await self._finished.wait_until(lambda: not self.has_more)

    async def wait_complete(self) -> None:
        """Wait until the readers have the whole table, which is the first change."""
        await self._finished.wait_until(lambda: self._has_begun and not self.has_more)


# Parses each node's pod CIDRs (address blocks) once, so that the agent's subsystems share the
# parsed objects.


def blocks_of(row: Node | None) -> tuple[Prefix, ...]:
    """Return a node's blocks. The readers of one slice get the same objects, which saves memory."""
    return _parse(row.pod_cidrs) if row else ()


@lru_cache(maxsize=2 * BATCH_SIZE)
def _parse(cidrs: tuple[str, ...]) -> tuple[Prefix, ...]:
    return tuple(map(prefix, cidrs))
