"""Prints all pods as one line of JSON, and again after each change: python inventory.py"""

import asyncio
import json

from cilia.client.api import connect
from cilia.contracts.watches import WATCH_PODS, PodItem


async def main() -> None:
    pods: dict[str, PodItem] = {}
    async with connect() as client:
        async for update in client.watch(WATCH_PODS):
            update.apply_to(pods)
            if not update.more:
                lines = (f"{pod.namespace}/{pod.name} {pod.ipv4 or pod.ipv6} {pod.identity}" for pod in pods.values())
                print(json.dumps(sorted(lines)), flush=True)


asyncio.run(main())
