"""Simulates remote clusters by writing their exported state, heartbeats and pod churn to etcd."""

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Final

from bench.mesh.population import Population
from bench.mesh.servers import ETCD_SECONDS
from bench.scale.pacing import due, running
from cilia.contracts.mesh import Remote
from cilia.store.kvstore import Etcd, EtcdConfig, connect_kvstore
from laboratory.programs.servers import start_etcd

ETCDS_PER_CORE: Final = 4
"""Even an idle etcd uses CPU time, so more servers would disturb the measurement."""
TIMERS: Final = ("--heartbeat-interval=100", "--election-timeout=500")
CHANGES_PER_SECOND: Final = 2.0
"""Changes per cluster: about twice the rate of 2,000 pods that each live for an hour."""


@dataclass(frozen=True, slots=True)
class Export:
    """Export of one simulated cluster."""

    population: Population
    etcd: Etcd
    address: str

    @property
    def remote(self) -> Remote:
        """Connection to it."""
        return Remote(self.population.membership, (self.address,))

    async def live(self) -> None:
        """Write heartbeats and changes until cancelled."""
        changes, pulses = self.population.changes(), count(1)
        await asyncio.sleep(self.population.id % 50 / 50)  # clusters are not in step
        async for number in due(CHANGES_PER_SECOND):
            key, value = next(changes)
            await (self.etcd.delete(key) if value is None else self.etcd.put(key, value))
            if not number % CHANGES_PER_SECOND:
                await self.etcd.put(*self.population.pulse(next(pulses)))


def etcds_that_fit() -> int:
    """Return the number of etcds for which the machine has processors."""
    return ETCDS_PER_CORE * len(os.sched_getaffinity(0))


@asynccontextmanager
async def open_exports(populations: Sequence[Population], etcds: int) -> AsyncIterator[list[Export]]:
    """Run etcds for the block, over which the exports are spread."""
    async with AsyncExitStack() as stack:
        stores = []
        for _ in range(etcds):
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cilia-")))
            address = (await asyncio.to_thread(stack.enter_context, start_etcd(directory, TIMERS))).address
            config = EtcdConfig(endpoints=(address,), timeout_seconds=ETCD_SECONDS)
            stores.append((await stack.enter_async_context(connect_kvstore(config)), address))
        exports = [Export(each, *stores[number % etcds]) for number, each in enumerate(populations)]
        for export in exports:
            await export.etcd.put_many((*export.population.export(), export.population.pulse(0)))
        yield exports


@asynccontextmanager
async def living(exports: Sequence[Export]) -> AsyncIterator[None]:
    """Write the clusters' heartbeats and changes during the block."""
    async with AsyncExitStack() as stack:
        for export in exports:
            await stack.enter_async_context(running(export.live()))
        yield
