"""Asks a running Envoy through its admin interface, which is a Unix socket."""

import asyncio
import re
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final
from urllib.parse import quote

_VERSION: Final = re.compile(rb'"version": *"\w*/([\w.-]+)/')
_STATISTIC: Final = re.compile(rb"(?m)^(\S+\.\S+): (\d+)$")


def connect_unix(address: str) -> socket.socket:
    """Return a non-blocking connection in the thread's network namespace. Raises OSError."""
    client = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        client.connect(address)
    except OSError:
        client.close()
        raise
    return client


class Admin:
    """The client of one Envoy. A request that fails has an empty result.

    Attributes:
        version: Envoy's version, once :meth:`read_version` has succeeded.
    """

    def __init__(self, connect: Callable[[], socket.socket], timeout_seconds: float) -> None:
        self.version = ""
        self._connect, self._timeout_seconds = connect, timeout_seconds

    async def request(self, line: str) -> bytes:
        """Return the raw response to a method and path."""
        loop, response = asyncio.get_running_loop(), b""
        with suppress(OSError), self._connect() as client:
            client.send(f"{line} HTTP/1.1\r\nHost: admin\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".encode())
            async with asyncio.timeout(self._timeout_seconds):
                while data := await loop.sock_recv(client, 65536):
                    response += data
            return response
        return b""

    async def statistics(self, pattern: str) -> dict[str, int]:
        """Return the counters and gauges whose names match a regular expression."""
        response = await self.request(f"GET /stats?filter={quote(pattern)}")
        return {name.decode(): int(value) for name, value in _STATISTIC.findall(response)}

    async def read_version(self) -> None:
        """Ask Envoy for its version."""
        if response := await self.request("GET /server_info"):
            self.version = found[1].decode() if (found := _VERSION.search(response)) else "unknown"

    async def set_runtime(self, key: str, value: int) -> bool:
        """Change a runtime setting. Return True if Envoy has done so."""
        return (await self.request(f"POST /runtime_modify?{key}={value}")).startswith(b"HTTP/1.1 200")

    async def drain(self) -> bool:
        """Have each HTTP connection end with its next response. Return True if Envoy responds."""
        return bool(await self.request("POST /healthcheck/fail"))
