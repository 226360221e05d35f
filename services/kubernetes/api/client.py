"""Sends requests to the Kubernetes API, with failover between API servers."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from socket import SOCK_STREAM
from typing import Final, TypeVar
from urllib.parse import urlsplit

import aiohttp
import msgspec

from cilia.runtime.errors import BadConfig
from cilia.runtime.net.dial import dial_first
from cilia.runtime.net.http_response import AbortingResponse
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.credentials import SERVICE_NAME, Credentials, read_credentials
from services.kubernetes.api.errors import ApiUnreachable, LeadershipLost, NotFound, ResponseTruncated, error_of
from services.kubernetes.api.objects import Status

T = TypeVar("T")

JSON: Final = "application/json"
CREDENTIALS_SECONDS: Final = 300.0
"""Credentials are reloaded at this age. A service account token is valid for at least 600 s."""
MAX_RETRY_AFTER_SECONDS: Final = 30.0
MAX_CONNECTIONS: Final = 960
"""Each watch holds a connection, and each imported Secret has a watch."""
ATTEMPTS: Final = 3
"""Maximum number of attempts per request. Each additional API server adds two, one per TLS name."""
CONNECT_SECONDS: Final = 3.0
ADVICE: Final = "if these addresses are wrong, set api.servers (the Helm value apiServers)"


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request to the API server.

    Attributes:
        lasts_seconds: The lifetime of a watch, which is added to the request timeout.
        fence: Returns True if the request may still be sent. It is called before each attempt.
        is_eviction: Status 429 means that a disruption budget refuses it, so it is not repeated.
    """

    method: str
    path: str
    query: Mapping[str, str | int] = field(default_factory=dict)
    body: object = None
    content_type: str = JSON
    accept: str = JSON
    lasts_seconds: float = 0.0
    fence: Callable[[], bool] = lambda: True
    is_eviction: bool = False

    def __str__(self) -> str:
        return f"{self.method} {self.path}"


class Client:
    """Sends requests to one API server, and moves to the next server when that one fails."""

    def __init__(self, session: aiohttp.ClientSession, config: ApiConfig, credentials: Credentials) -> None:
        self.config = config
        self.requests = 0
        """The number of requests sent, including retries."""
        self._session = session
        self._clock = asyncio.get_running_loop().time
        self._credentials, self._read_at = credentials, self._clock()
        self._reading = asyncio.Lock()
        self._servers = ServerChoice()

    async def call(self, request: Request, answer: type[T]) -> T:
        """Send a request and decode the response.

        Raises:
            Away, Deposed, Rejected: See :mod:`~.errors`.
        """
        async with self.open(request) as body:
            data = await body.read()
        try:
            return msgspec.json.decode(data, type=answer)
        except msgspec.DecodeError as error:
            raise ApiUnreachable(f"{request}: failed to decode the response: {error}") from error

    async def find(self, request: Request, key: str, answer: type[T]) -> T | None:
        """Like :meth:`call`, but return None if the API server confirms that ``key`` is absent."""
        try:
            return await self.call(request, answer)
        except NotFound as error:
            if error.status.details.name != key.rpartition("/")[2]:  # a proxy's 404, or no such kind
                raise
            return None

    @asynccontextmanager
    async def open(self, request: Request) -> AsyncIterator[aiohttp.StreamReader]:
        """Send a request and stream the response body. Raises the same errors as :meth:`call`."""
        server, response = await self._send(request)
        try:
            async with response:
                yield response.content
        except (aiohttp.ClientError, TimeoutError) as error:
            self._servers.fail_over(server)
            raise ResponseTruncated(f"{request}: {str(error) or 'timed out reading the response'}") from error

    async def _send(self, request: Request) -> tuple[str, aiohttp.ClientResponse]:
        """Send a request. Retry only if it is certain that no server has processed it."""
        problem: Exception = ApiUnreachable(str(request))
        delay = 0.0
        for _ in range(2 * (len(self._credentials.servers) - 1) + ATTEMPTS):
            await asyncio.sleep(delay)
            delay = 0.0
            await self._reload_credentials(older_than=self._clock() - CREDENTIALS_SECONDS)
            server = await self._servers.choose(self._credentials)
            name, began = self._servers.name_of(server, self._credentials), self._clock()
            try:
                response = await self._attempt(request, server, name)
                if response.status < HTTPStatus.MULTIPLE_CHOICES:
                    return server, response
                problem = error_of(str(request), await _status_of(response))
            except aiohttp.ClientConnectorCertificateError as error:
                self._servers.reject_name(server, name)
                problem = ApiUnreachable(f"{request}: failed to verify {server}: {error.certificate_error}")
                continue
            except (aiohttp.ClientError, TimeoutError) as error:
                self._servers.fail_over(server)
                problem = ApiUnreachable(f"{request}: {str(error) or 'timed out waiting for a response'}")
                if isinstance(error, aiohttp.ClientConnectorError | aiohttp.ConnectionTimeoutError):
                    problem = ApiUnreachable(f"{request}: {error}; {ADVICE}")
                    continue
                raise problem from error
            if response.status == HTTPStatus.UNAUTHORIZED:
                await self._reload_credentials(older_than=began)
            elif response.status == HTTPStatus.TOO_MANY_REQUESTS and not request.is_eviction:
                delay = _retry_after(response)  # other requests may have another priority level
            else:
                if isinstance(problem, ApiUnreachable):
                    self._servers.fail_over(server)
                break
        raise problem

    async def _attempt(self, request: Request, server: str, name: str | None) -> aiohttp.ClientResponse:
        if not request.fence():
            raise LeadershipLost
        known, seconds = self._credentials, self.config.request_seconds
        self.requests += 1
        async with asyncio.timeout(seconds):
            return await self._session.request(
                request.method,
                server + request.path,
                params=request.query,
                data=None if request.body is None else msgspec.json.encode(request.body),
                headers={**known.headers, "Accept": request.accept, "Content-Type": request.content_type},
                ssl=known.tls,
                server_hostname=name,
                proxy=known.proxy,
                allow_redirects=False,
                timeout=aiohttp.ClientTimeout(total=seconds + request.lasts_seconds, connect=CONNECT_SECONDS),
            )

    async def _reload_credentials(self, *, older_than: float) -> None:
        """Reload the credentials, unless they were loaded after ``older_than``."""
        async with self._reading:
            if self._read_at > older_than:
                return
            try:
                async with asyncio.timeout(self.config.request_seconds):
                    self._credentials = await read_credentials(self.config)
            except (BadConfig, TimeoutError) as error:
                raise ApiUnreachable(
                    f"failed to refresh credentials: {str(error) or 'the credential plugin timed out'}"
                ) from error
            finally:
                self._read_at = self._clock()  # after a failure, the old credentials may still work


async def _status_of(response: aiohttp.ClientResponse) -> Status:
    """Decode an error response. A proxy's plain-text body becomes the status message."""
    async with response:
        data = await response.read()
    try:
        status = msgspec.json.decode(data, type=Status)
    except msgspec.DecodeError:
        status = Status(message=data[:200].decode(errors="replace").strip())
    return msgspec.structs.replace(status, code=response.status)


def _retry_after(response: aiohttp.ClientResponse) -> float:
    seconds = response.headers.get("Retry-After", "")
    return min(float(seconds), MAX_RETRY_AFTER_SECONDS) if seconds.isdecimal() else 1.0


@asynccontextmanager
async def connect_api(config: ApiConfig) -> AsyncIterator[Client]:
    """Open a client. No API server has to be reachable yet.

    Raises:
        BadConfig: There are no credentials.
    """
    credentials = await read_credentials(config)
    async with aiohttp.ClientSession(
        headers={"User-Agent": "cilia-kubernetes"},
        response_class=AbortingResponse,
        connector=aiohttp.TCPConnector(limit=MAX_CONNECTIONS),
    ) as session:
        yield Client(session, config, credentials)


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
