"""Chooses an API server that is reachable, and the name to verify in its certificate."""

import asyncio
from functools import partial
from socket import SOCK_STREAM
from typing import Final
from urllib.parse import urlsplit

from cilia.runtime.net.dial import dial_first
from services.kubernetes.api.credentials import SERVICE_NAME, Credentials
from services.kubernetes.api.errors import ApiUnreachable

CONNECT_SECONDS: Final = 3.0
ADVICE: Final = "if these addresses are wrong, set api.servers (the Helm value apiServers)"


class ServerChoice:
    """The API server in use. It changes only after a failure."""

    def __init__(self) -> None:
        self._url = self._failed = ""
        self._by_service_name: set[str] = set()
        self._choosing = asyncio.Lock()
        self._failure: ApiUnreachable | None = None

    async def choose(self, known: Credentials) -> str:
        """Return the URL in use; after a failure, the next one that accepts a connection.

        Raises:
            ApiUnreachable: No server accepts a connection.
        """
        if len(known.servers) == 1:
            return known.servers[0]
        earlier = self._failure
        async with self._choosing:
            if self._url in known.servers:
                return self._url
            if self._failure and self._failure is not earlier:  # the search that this request waited for
                raise ApiUnreachable(self._failure.reason)
            after = known.servers.index(self._failed) + 1 if self._failed in known.servers else 0
            urls = known.servers[after:] + known.servers[:after]
            try:
                self._url = urls[0] if known.proxy else (await dial_first(urls, _probe, lambda _: None))[0]
            except ConnectionError as error:
                self._failure = ApiUnreachable(f"failed to connect to {error}; {ADVICE}")
                raise self._failure from error
            return self._url

    def fail_over(self, url: str) -> None:
        """Leave a server, unless another request has already done so."""
        if url == self._url:
            self._url, self._failed = "", url

    def name_of(self, url: str, known: Credentials) -> str | None:
        """Return the name to send and verify in the TLS handshake; None for the URL's host."""
        return known.server_name or (SERVICE_NAME if url in self._by_service_name else None)

    def reject_name(self, url: str, name: str | None) -> None:
        """Record that a server's certificate was not valid for ``name``.

        The URL's host is tried first, because a load balancer may route by it. A managed cluster's
        certificate can lack that host, but it has the name of the Service ``kubernetes``.
        """
        if name is None:
            self._by_service_name.add(url)
        else:
            self._by_service_name.discard(url)
            self.fail_over(url)


async def _probe(url: str) -> None:
    parts = urlsplit(url)
    port = parts.port or (80 if parts.scheme == "http" else 443)
    async with asyncio.timeout(CONNECT_SECONDS):
        addresses = await asyncio.get_running_loop().getaddrinfo(parts.hostname, port, type=SOCK_STREAM)
        hosts = [str(each[4][0]) for each in addresses]  # a name may also have dead addresses
        await dial_first(hosts, partial(_probe_address, port=port), lambda _: None)


async def _probe_address(host: str, port: int) -> None:
    transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, host, port)
    transport.close()
