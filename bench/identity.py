"""Measures how fast the identity component allocates identities and stores endpoints.

Requests go over NATS, and each write is durable in etcd before the response. The benchmark also
times a Deployment whose pods all start together. ``cpu_us`` is the component's CPU time per
request. NATS, etcd and one replica of each component run on this machine.

Run ``python -m bench.identity [--json]``.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from itertools import count
from typing import Final

import uvloop

from bench.report import Figure, report, summarize
from bench.stage import LARGE_POOL, open_stage
from cilia.bus import Bus
from cilia.contracts.identity_service import Published, PublishEndpoint
from cilia.contracts.ids import EndpointId, Identity, Incarnation, NodeName
from cilia.contracts.tables import Endpoint
from laboratory.programs.services import Harness, Service
from laboratory.requests import address_of, allocate, publish, register

REQUESTERS: Final = 512
"""Concurrent callers, each with one request in flight."""
ROUNDS: Final = 5
REQUESTS: Final = 4_000
"""Requests of one round."""
BURST: Final = 2_000
"""Number of pods in a new Deployment."""
NODES: Final = 10


async def measure(stage: Harness, nodes: Sequence[NodeName], identity: Service) -> list[Figure]:
    """Measure new label sets, known ones, endpoints of one and of many identities, and bursts."""
    numbers = count()
    incarnations = [(await register(stage.bus, node)).incarnation for node in nodes]

    async def make(number: int) -> None:
        await allocate(stage.bus, "n1", f"app=a{number}")

    async def join(number: int) -> None:
        await allocate(stage.bus, f"holder-{number}", f"app=a{number % 1000}")

    async def place_one(number: int) -> None:
        await publish(stage.bus, nodes[0], 1 + number % 32_768, incarnations[0], "app=a1")

    async def place_many(number: int) -> None:
        await publish(stage.bus, nodes[0], 1 + number % 32_768, incarnations[0], f"app=a{number % 1000}")

    figures = []
    for name, request in (
        ("identity.allocate.per_s", make),
        ("identity.allocate_known.per_s", join),
        ("identity.rows.one.per_s", place_one),
        ("identity.rows.many.per_s", place_many),
    ):
        before = identity.cpu_seconds
        rates = [await _rate(request, numbers) for _ in range(ROUNDS)]
        figures.append(summarize(name, "1/s", rates))
        cpu_us = (identity.cpu_seconds - before) / (ROUNDS * REQUESTS) * 1e6
        figures.append(summarize(name.replace(".per_s", ".cpu_us"), "us", [cpu_us]))
    members = list(zip(nodes, incarnations, strict=True))
    bursts = [await create_pods(stage.bus, members, f"app=new-{turn}") for turn in range(ROUNDS)]
    return [*figures, summarize("identity.burst_s", "s", bursts)]


async def create_pods(bus: Bus, members: Sequence[tuple[NodeName, Incarnation]], label: str) -> float:
    """Publish a new Deployment's pods concurrently, and return the seconds until all are stored.

    A rejected request ends the benchmark.
    """
    subject = bus.subjects.request("identity", "publish")

    async def place(number: int) -> None:
        node, incarnation = members[number % len(members)]
        row = Endpoint(node, EndpointId(1 + number), Identity(0), address_of(node, number // len(members)))
        await bus.request(subject, PublishEndpoint(row, (label,), incarnation), Published)

    started = time.perf_counter()
    await asyncio.gather(*map(place, range(BURST)))
    return time.perf_counter() - started


async def _rate(request: Callable[[int], Awaitable[None]], numbers: Iterator[int]) -> float:
    left = iter(range(REQUESTS))

    async def requester() -> None:
        for _ in left:
            await request(next(numbers))

    started = time.perf_counter()
    await asyncio.gather(*(requester() for _ in range(REQUESTERS)))
    return REQUESTS / (time.perf_counter() - started)


async def main() -> None:
    """Start everything, measure, print."""
    async with open_stage() as stage, stage.service("ipam", pools=LARGE_POOL), stage.service("identity") as identity:
        report(await measure(stage, [NodeName(f"n{number}") for number in range(NODES)], identity))


if __name__ == "__main__":
    uvloop.run(main())
