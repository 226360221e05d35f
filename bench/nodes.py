"""Measures the ipam component with many nodes.

It covers concurrent node registration, heartbeats, and recovery after NATS has stalled.

Each node is the agent's real registration loop, and 100 nodes share a connection. NATS, etcd and
ipam are real. Run ``python -m bench.nodes [--quick] [--json]``.
"""

import asyncio
import os
import signal
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

import msgspec
import uvloop
from nats.aio.msg import Msg

from bench.report import Figure, report, summarize
from bench.stage import LARGE_POOL, open_stage
from cilia.bus import BusConfig, connect_bus
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.ipam import Heartbeat, RegisterNode
from laboratory.programs.services import Harness, Service
from laboratory.requests import register
from services.agent.core.node.pool import AddressPool
from services.agent.core.node.registration import Registration

NODES: Final = 500 if "--quick" in sys.argv else 5_000
NODES_PER_CONNECTION: Final = 100
WATCHED_SECONDS: Final = 20.0
PAUSE_SECONDS: Final = 15.0


class Beats:
    """Counts heartbeats per second, and records which nodes sent them."""

    def __init__(self) -> None:
        self.by_second: Counter[int] = Counter()
        self.nodes: set[NodeName] = set()
        self.complete = asyncio.Event()
        self._decode = msgspec.json.Decoder(Heartbeat).decode

    async def hear(self, message: Msg) -> None:
        """Count a heartbeat."""
        self.by_second[int(time.monotonic())] += 1
        self.nodes.add(self._decode(message.data).node)
        if len(self.nodes) == NODES:
            self.complete.set()

    def forget(self) -> None:
        """Reset the counts."""
        self.by_second.clear()
        self.nodes.clear()
        self.complete.clear()


@asynccontextmanager
async def running_nodes(url: str, directory: Path) -> AsyncIterator[list[Registration]]:
    """Run the nodes for the block."""

    async def registered(_: Revision) -> None:
        return

    async with AsyncExitStack() as stack:
        nodes: list[Registration] = []
        for at in range(NODES):
            if at % NODES_PER_CONNECTION == 0:
                config = BusConfig(urls=(url,))
                bus = await stack.enter_async_context(connect_bus(config, cluster="bench", name=f"nodes-{at}"))
            own = RegisterNode(NodeName(f"node-{at}"), f"172.16.{at >> 8}.{at & 255}")
            nodes.append(Registration(bus, own, AddressPool((4,)), directory / f"{at}.json", registered))
        tasks = [asyncio.create_task(node.run()) for node in nodes]
        try:
            yield nodes
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


async def measure(stage: Harness, ipam: Service) -> list[Figure]:
    """Measure registrations, heartbeats, and those after a pause of the bus."""
    beats, bus = Beats(), stage.bus
    await bus.subscribe(f"{bus.subjects.request('ipam', 'heartbeat')}.*", beats.hear)
    await register(bus, "first")  # once ipam answers
    began = time.monotonic()
    async with running_nodes(stage.nats.url, stage.directory) as nodes:
        await asyncio.gather(*(node.incarnation() for node in nodes))
        registered = time.monotonic() - began
        await asyncio.sleep(WATCHED_SECONDS / 2)
        beats.forget()
        before, began = ipam.cpu_seconds, time.monotonic()
        await asyncio.sleep(WATCHED_SECONDS)
        passed = time.monotonic() - began
        rate, share = beats.by_second.total() / passed, (ipam.cpu_seconds - before) / passed * 100
        os.kill(stage.nats.pid, signal.SIGSTOP)
        await asyncio.sleep(PAUSE_SECONDS)
        beats.forget()
        os.kill(stage.nats.pid, signal.SIGCONT)
        began = time.monotonic()
        await beats.complete.wait()
        heard = time.monotonic() - began
        stale = await stage.stale() - {"first"}  # a node without an agent
    return list(
        _figures(
            {
                "register_all.s": registered,
                "heartbeats.per_s": rate,
                "heartbeats.cpu.percent": share,
                "after_a_pause.all_heard.s": heard,
                "after_a_pause.most.per_s": max(beats.by_second.values()),
                "after_a_pause.stale": len(stale),
            }
        )
    )


def _figures(values: dict[str, float]) -> Iterator[Figure]:
    for name, value in values.items():
        yield summarize(f"nodes.{NODES}.{name}", name.rpartition(".")[2].replace("per_s", "1/s"), [value])


async def main() -> None:
    """Start everything, measure, print."""
    async with open_stage() as stage, stage.service("ipam", pools=LARGE_POOL) as ipam:
        report(await measure(stage, ipam))


if __name__ == "__main__":
    uvloop.run(main())
