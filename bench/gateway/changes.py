"""Counts the errors of clients while their route, its backends and the certificate change.

The clients send POST requests, which neither they nor the gateway repeat once they are sent.
"""

import asyncio
import socket
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import Final

import aiohttp
from aiohttp import web
from msgspec.structs import replace

from bench.gateway.objects import ADDRESSES, PORT, route, service, site
from bench.gateway.scene import Scene
from bench.gateway.user import REQUEST_SECONDS, User, http_client, poll
from bench.report import Figure, summarize
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.pod import Pod
from cilia.kernel.reach.sockets import listen

CHANGES: Final = 1000
CHANGES_PER_CYCLE: Final = 5
CLIENTS: Final = 4
"""For each of HTTP and HTTPS. One of them opens a connection for each request."""
WEBSOCKETS: Final = 16
"""For each of HTTP and HTTPS."""
ECHO_SECONDS: Final = 0.25
ROUTE: Final = "shop"
_HEADERS: Final = {"Host": f"{ROUTE}.test"}
_URLS: Final = tuple(f"{scheme}://{ADDRESSES['cilia']}/" for scheme in ("http", "https"))


class Clients:
    """The clients of the changing route, and their results."""

    def __init__(self, machine: Machine) -> None:
        self.errors = Counter[str]()
        self.requests = self.ended_websockets = 0
        self._machine, self._is_done = machine, False

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Send requests, and keep WebSockets open, during the block."""
        async with http_client(self._machine) as http, asyncio.TaskGroup() as group:
            for url in _URLS:
                for _ in range(WEBSOCKETS):
                    group.create_task(self._chat(await http.ws_connect(url, headers=_HEADERS)))
                for number in range(CLIENTS):
                    group.create_task(self._repeat(url, keeps_alive=number > 0))
            yield
            self._is_done = True

    async def post(self, http: aiohttp.ClientSession, url: str = _URLS[0]) -> str:
        """Return the name of the backend that answers, or count an error."""
        self.requests += 1
        try:
            async with http.post(url, headers=_HEADERS, data=b"order") as response:
                if response.status == 200:
                    return await response.text()
                self.errors[f"status {response.status}"] += 1
        except (aiohttp.ClientError, TimeoutError) as error:
            self.errors[type(error).__name__] += 1
        return ""

    async def fetch_certificate(self) -> bytes:
        """Return the certificate that a new connection gets."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        opened = self._machine.open_socket(socket.SOCK_STREAM, to=ADDRESSES["cilia"])
        opened.setblocking(False)
        async with asyncio.timeout(REQUEST_SECONDS):
            await asyncio.get_running_loop().sock_connect(opened, (ADDRESSES["cilia"], 443))
            _, writer = await asyncio.open_connection(sock=opened, ssl=context, server_hostname=_HEADERS["Host"])
        with closing(writer):
            return bytes(writer.get_extra_info("ssl_object").getpeercert(binary_form=True))

    async def _repeat(self, url: str, *, keeps_alive: bool) -> None:
        async with http_client(self._machine, keeps_alive=keeps_alive) as http:
            while not self._is_done:
                await self.post(http, url)

    async def _chat(self, websocket: aiohttp.ClientWebSocketResponse) -> None:
        is_last = False
        try:
            while not is_last:
                await asyncio.sleep(ECHO_SECONDS)
                is_last = self._is_done
                await websocket.send_str("echo")
                await websocket.receive_str(timeout=REQUEST_SECONDS)
        except (aiohttp.ClientError, aiohttp.WSMessageTypeError, OSError):
            self.ended_websockets += 1
            self.errors["ended WebSocket"] += 1
        await websocket.close()


def measure_changes(scene: Scene) -> Iterator[Figure]:
    """Yield the number of failed requests and ended WebSockets."""
    count, clients = scene.scaled(CHANGES), Clients(scene.cluster.external_host())
    scene.run(partial(_change_under_load, clients, [scene.pod("blue"), scene.pod("green")], count))
    note = "; ".join((f"in {count:,} changes", *(f"{kind}: {number}" for kind, number in clients.errors.items())))
    yield replace(summarize("gateway.change.errors", "errors", [clients.errors.total()]), note=note)
    yield summarize("gateway.change.ended_websockets", "websockets", [clients.ended_websockets])
    yield summarize("gateway.change.requests", "requests", [clients.requests])


async def _change_under_load(clients: Clients, pods: Sequence[Pod], count: int, user: User) -> None:
    async with _backend(pods[0]), _backend(pods[1]):
        await user.apply(service("shop-0", "blue"), route(ROUTE, "shop-0", has_tls=True))
        await user.await_status("cilia", ROUTE)
        async with clients.running():
            for number in range(count // CHANGES_PER_CYCLE):
                await _cycle(clients, user, number)


async def _cycle(clients: Clients, user: User, number: int) -> None:
    """Make five changes. Each waits until a client sees it, so that no two are merged."""
    old, new, other = f"shop-{number}", f"shop-{number + 1}", f"other-{number}"
    await user.apply(service(new, "green"), route(ROUTE, new, has_tls=True))
    await poll("the backend of the changed route", partial(clients.post, user.http), "green")
    await user.apply(service(new, "blue"))
    await poll("the backend of the changed Service", partial(clients.post, user.http), "blue")
    await poll("the certificate", clients.fetch_certificate, await user.renew_certificate())
    await user.apply(*site(other))
    clients.errors.update(f"status {each} of a new route" for each in await user.await_status("cilia", other))
    await user.delete(*site(other), service(old, "blue"))
    clients.errors.update(f"status {each} of a deleted route" for each in await user.await_status("cilia", other, 404))


@asynccontextmanager
async def _backend(pod: Pod) -> AsyncIterator[None]:
    """Answer requests with the pod's name, and echo the messages of WebSockets."""

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        if "Upgrade" not in request.headers:
            await request.read()
            return web.Response(text=pod.name.rpartition("/")[2])
        websocket = web.WebSocketResponse()
        await websocket.prepare(request)
        async for message in websocket:
            await websocket.send_str(message.data)
        return websocket

    runner = web.ServerRunner(web.Server(answer, access_log=None), shutdown_timeout=1)
    await runner.setup()
    try:
        await web.SockSite(runner, listen(pod, PORT, socket.SOCK_STREAM)).start()
        yield
    finally:
        await runner.cleanup()
