"""Records the nodes whose pods a rebuilt etcd lacks, until their agents have published them."""

import asyncio
import logging
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.ids import NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.recovery import AGENT_RECOVERY, AskRecovery, NodeRecovery
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Etcd, Txn, put, unchanged
from cilia.store.replica.barrier import Barrier, Recovering
from cilia.store.replica.marks import Step
from services.ipam.cache import IpamCache, read_node
from services.ipam.recovery_poll import RESPONSE_SECONDS

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 1.0
POLLS_PER_SECOND: Final = 250
WRITES_PER_BATCH: Final = 128


@dataclass(frozen=True, slots=True)
class AbsentNodes:
    """Writes :attr:`~cilia.contracts.tables.Node.is_absent`, on the leader."""

    bus: Bus
    etcd: Etcd
    keys: Keys
    cache: IpamCache
    barrier: Barrier

    async def run(self) -> None:
        """Poll the absent nodes, and record those that have returned, until cancelled."""
        while True:
            while not self.cache.absent:
                await self.cache.has_absent.wait()
            await self.barrier.wait_for(Step.REGISTERED)
            history = self.barrier.marks.history
            try:
                await self.store(history, await self._find_returned(history), is_absent=False)
            except Unavailable as error:
                log.warning("failed to record the absent nodes that have returned, will retry: %s", error)
            await asyncio.sleep(max(POLL_SECONDS, len(self.cache.absent) / POLLS_PER_SECOND))

    async def store(self, history: int, nodes: Iterable[NodeName], *, is_absent: bool) -> None:
        """Write the rows of some nodes.

        Raises:
            Unavailable: etcd does not respond, or is not in ``history`` any more.
        """
        names = sorted(nodes)
        for first in range(0, len(names), WRITES_PER_BATCH):
            some = names[first : first + WRITES_PER_BATCH]
            await asyncio.gather(*(self._store_row(history, each, is_absent) for each in some))

    async def _find_returned(self, history: int) -> list[NodeName]:
        fanout = Fanout(self.bus, AGENT_RECOVERY, AskRecovery(history))
        outcomes = await fanout.gather(sorted(self.cache.absent), RESPONSE_SECONDS)
        return [node for node, each in outcomes.items() if isinstance(each, NodeRecovery) and not each.pending]

    async def _store_row(self, history: int, node: NodeName, is_absent: bool) -> None:
        while found := await self.etcd.get(self.keys.node(node)):
            if history != self.etcd.history:
                raise Recovering
            write = put(found.key, msgspec.json.encode(replace(read_node(found.value), is_absent=is_absent)))
            if (await self.etcd.txn(Txn((unchanged(found.key, found.mod_revision),), (write,)))).succeeded:
                if is_absent:
                    log.warning("node %s is absent: its agent has not published its pods; keeping its blocks", node)
                else:
                    log.info("node %s has published its pods in the rebuilt etcd", node)
                return
