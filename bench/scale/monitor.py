"""Reads the counters of NATS and etcd from their HTTP endpoints."""

import asyncio
import json
import re
from dataclasses import dataclass
from typing import Any, Final
from urllib.request import ProxyHandler, build_opener

FRAME_BYTES: Final = 50
"""Subject and frame of a message, which NATS does not count."""


@dataclass(frozen=True, slots=True)
class Monitor:
    """The base URLs of the two servers' monitoring endpoints."""

    nats: str
    etcd: str

    async def traffic(self) -> dict[tuple[str, int], int]:
        """Return the bytes that have passed through each connection, by its name and ID."""
        return {
            (each.get("name", ""), each["cid"]): _bytes(each, "in") + _bytes(each, "out")
            for each in await self._connections()
        }

    async def delivered(self, prefix: str) -> tuple[int, int]:
        """Return the messages and bytes that NATS sent to the clients with a name prefix."""
        some = [each for each in await self._connections() if each["name"].startswith(prefix)]
        return sum(each["out_msgs"] for each in some), sum(_bytes(each, "out") for each in some)

    async def slow_consumers(self) -> int:
        """Return how often NATS found that a client did not read its messages in time."""
        return int(json.loads(await fetch(f"{self.nats}/varz"))["slow_consumers"])

    async def etcd_mb(self) -> float:
        """Return the size of etcd's data, without the free pages of its file."""
        found = re.search(rb"\netcd_mvcc_db_total_size_in_use_in_bytes (\S+)", await fetch(f"{self.etcd}/metrics"))
        assert found is not None
        return float(found[1]) / 1e6

    async def _connections(self) -> Any:
        return json.loads(await fetch(f"{self.nats}/connz?limit=10000"))["connections"]


async def fetch(url: str) -> bytes:
    """Return the body at the URL of a local server."""

    def read() -> bytes:
        with build_opener(ProxyHandler({})).open(url, timeout=30) as response:
            return bytes(response.read())

    return await asyncio.to_thread(read)


def _bytes(connection: Any, direction: str) -> int:
    return int(connection[f"{direction}_bytes"] + FRAME_BYTES * connection[f"{direction}_msgs"])
