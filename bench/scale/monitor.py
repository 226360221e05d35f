"""Reads the counters of NATS and etcd from their HTTP endpoints."""

import asyncio
import json
import re
import ssl
from dataclasses import dataclass
from typing import Any, Final
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

FRAME_BYTES: Final = 50
"""Subject and frame of a message, which NATS does not count."""


@dataclass(frozen=True, slots=True)
class Monitor:
    """The base URLs of the servers' monitoring endpoints."""

    nats: str
    etcd: str
    other_nats: tuple[str, ...] = ()
    etcd_tls: ssl.SSLContext | None = None

    @property
    def servers(self) -> tuple[str, ...]:
        """The URLs of all NATS servers."""
        return self.nats, *self.other_nats

    async def subscriptions(self, name: str) -> list[str]:
        """Return the subjects to which a client subscribes."""
        some = [each for each in await self._connections("&subs=1") if each.get("name") == name]
        return list(some[0]["subscriptions_list"])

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
        return sum([int(json.loads(await fetch(f"{url}/varz"))["slow_consumers"]) for url in self.servers])

    async def etcd_mb(self) -> float:
        """Return the size of etcd's data, without the free pages of its file."""
        found = re.search(
            rb"\netcd_mvcc_db_total_size_in_use_in_bytes (\S+)", await fetch(f"{self.etcd}/metrics", self.etcd_tls)
        )
        assert found is not None
        return float(found[1]) / 1e6

    async def _connections(self, query: str = "") -> Any:
        pages = [json.loads(await fetch(f"{url}/connz?limit=10000{query}")) for url in self.servers]
        return [each for page in pages for each in page["connections"]]


async def fetch(url: str, tls: ssl.SSLContext | None = None) -> bytes:
    """Return the body at the URL of a local server."""

    def read() -> bytes:
        with build_opener(ProxyHandler({}), HTTPSHandler(context=tls)).open(url, timeout=30) as response:
            return bytes(response.read())

    return await asyncio.to_thread(read)


def _bytes(connection: Any, direction: str) -> int:
    return int(connection[f"{direction}_bytes"] + FRAME_BYTES * connection[f"{direction}_msgs"])
