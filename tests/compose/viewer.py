"""Script that checks hubble through the host's published ports: ``viewer.py CREDENTIALS TOKEN``."""

import asyncio
import sys
from pathlib import Path

from aiohttp import ClientSession

from laboratory.hubble_client import open_client

CLOSED = """
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: closed}
spec: {endpointSelector: {}, ingressDeny: [{fromEntities: [all]}]}
"""


async def view(tls: Path, token: str) -> None:
    async with open_client("127.0.0.1:4245", tls) as client:
        denied = {"verdict": ["DROPPED"], "experimental": {"cel_expression": ["_flow.source.namespace == 'shop'"]}}
        assert await client.flows(whitelist=[denied])
    async with ClientSession("http://127.0.0.1:12000", headers={"Authorization": f"Bearer {token}"}) as page:
        assert "/assets/" in await (await page.get("/")).text()
        trial = await (await page.post("/api/what-if", data=CLOSED)).text()
        assert "cilia-catalog" in trial, trial


if __name__ == "__main__":
    asyncio.run(view(Path(sys.argv[1]), sys.argv[2]))
