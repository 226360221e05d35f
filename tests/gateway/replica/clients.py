"""Clients of a replica."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager

import aiohttp

from cilia.contracts.gateways import PROBE_PORT


async def get(path, port=80, **headers):
    """Return the status and body from a new connection; the status is 0 if that fails."""
    url = f"{'https' if port == 443 else 'http'}://127.0.0.1:{port}{path}"
    try:
        async with aiohttp.ClientSession() as session, session.get(url, headers=headers, ssl=False) as response:
            return response.status, await response.text()
    except aiohttp.ClientConnectionError:
        return 0, ""


async def status_of(path, port=80, **headers):
    return (await get(path, port, **headers))[0]


async def is_ready():
    return await status_of("/ready", PROBE_PORT) == 200


@asynccontextmanager
async def load(request, *, clients=3, pause_seconds=0.0):
    """Repeat a request during the block, and count its results."""
    results, done = Counter(), asyncio.Event()

    async def repeat():
        while not done.is_set():
            results.update([await request()])
            await asyncio.sleep(pause_seconds)

    async with asyncio.TaskGroup() as group:
        for _ in range(clients):
            group.create_task(repeat())
        yield results
        done.set()
