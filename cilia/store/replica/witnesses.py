"""Asks agents whether a replica's memory is current, before it is written to a restored etcd.

A replica cannot tell that itself: an etcd that is down looks like one from which it is cut off.
"""

import random
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final

from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.agent import AGENT_STATUS, AgentStatus
from cilia.contracts.catalog import all_tables
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty

MAX_WITNESSES: Final = 8
RESPONSE_SECONDS: Final = 1.0


@dataclass(frozen=True, slots=True)
class Witnesses:
    """The agents that subscribe to the tables of ``component``."""

    bus: Bus
    component: str
    nodes: Callable[[], Collection[NodeName]]
    replicas: Callable[[], int]

    async def confirm(self, revision: int) -> bool:
        """Return True if no agent's copy of the component's tables is past a revision.

        If no agent has a copy, only a replica without peers is trusted.
        """
        if not (nodes := sorted(self.nodes())):
            return True
        chosen = random.sample(nodes, min(len(nodes), MAX_WITNESSES))
        outcomes = await Fanout(self.bus, AGENT_STATUS, Empty()).gather(chosen, RESPONSE_SECONDS)
        own = {table.name for table in all_tables() if table.owner == self.component}
        tables = (table for each in outcomes.values() if isinstance(each, AgentStatus) for table in each.tables)
        newest = max((table.sequence for table in tables if table.name in own), default=0)
        return newest <= revision if newest else self.replicas() <= 1
