"""A real Envoy with translated resources, and its clients and backends, all on loopback."""

import asyncio
import http.client
import json
import socket
import ssl
import tempfile
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from typing import NamedTuple

from aiohttp import web

from laboratory.programs.envoy import envoy_path
from laboratory.programs.servers import free_port
from services.gateway.delivery import Delivery
from services.gateway.envoy import Limits, envoy_command, run_envoy
from services.gateway.resources.environment import Environment
from services.gateway.resources.translator import Translator
from tests.gateway.envoy.parts import listener
from tests.proxy.resources.certificates import CA, handshake

DRAIN_SECONDS = 1


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def seen(self):
        """The request as the backend received it."""
        return json.loads(self.body)

    @property
    def result(self):
        """The backend's name, or the status of the gateway's own response."""
        return self.headers.get("x-backend", self.status)


class Gateway:
    def __init__(self, stack):
        self.stack, self.port, self.received = stack, free_port(), []
        self.translator = Translator(Environment(("127.0.0.1", "::1")))
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._process = stack.push_async_exit(AsyncExitStack())

    async def restart(self):
        await self._process.aclose()
        command = envoy_command(str(envoy_path()), Limits(1, 1024, 1000))
        command[command.index("--drain-time-s") + 1] = str(DRAIN_SECONDS)
        self.envoy = await self._process.enter_async_context(run_envoy(command, self._directory))
        self.delivery = Delivery(self.envoy)
        await self.delivery.deliver(self.translator.resources, set(self.translator.resources))

    async def update(self, parts=None, backends=None, secrets=None):
        changed = self.translator.update(parts, backends, secrets)
        await self.delivery.deliver(self.translator.resources, changed)
        await asyncio.sleep(0.05)  # Envoy acknowledges a change before its worker has it.

    async def serve(self, *routes):
        """Serve routes on an HTTP listener, with the backends a and b."""
        await self.add_backends("a", "b")
        await self.update({"web": listener(self.port)} | {str(index): each for index, each in enumerate(routes)})

    async def add_backends(self, *names, tls=None, address="127.0.0.1"):
        await self.update(
            backends={(f"ns/{name}", 80, False): [await self.start(name, tls, address)] for name in names}
        )

    async def start(self, name, tls=None, address="127.0.0.1"):
        runner = web.ServerRunner(web.Server(lambda request: self._respond(name, request)), shutdown_timeout=0.1)
        await runner.setup()
        self.stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, address, 0, ssl_context=tls).start()
        return *runner.addresses[0][:2], 1

    async def _respond(self, name, request):
        self.received.append((name, request.raw_path))
        if "upgrade" in request.headers:
            await (stream := web.WebSocketResponse()).prepare(request)
            async for message in stream:
                await stream.send_str(message.data)
            return stream
        if self.received.count((name, request.raw_path)) <= int(request.query.get("times", 0)):
            await asyncio.sleep(float(request.query.get("sleep", 0)))
            if "status" not in request.query:
                request.protocol.force_close()
            return web.Response(status=int(request.query.get("status", 200)))
        headers = {key.lower(): ",".join(request.headers.getall(key)) for key in request.headers}
        return web.json_response({"path": request.raw_path, **headers}, headers={"x-backend": name})

    async def ask(self, path="/", host="a.test", *, method="GET", headers=(), **connection):
        """Send a request as it is written. The status is 0 if the connection is closed."""
        lines = (
            f"{method} {path} HTTP/1.1",
            f"host: {host}",
            *(f"{key}: {value}" for key, value in dict(headers).items()),
        )
        return await asyncio.to_thread(self._exchange, "\r\n".join((*lines, "", "")).encode(), **connection)

    async def result(self, *arguments, **options):
        return (await self.ask(*arguments, **options)).result

    def _exchange(self, request, port=None, sni=None, certificate=None, address="127.0.0.1"):
        try:
            with (
                socket.create_connection((address, port or self.port), 20) as plain,
                plain if sni is None else handshake(plain, sni, certificate) as connection,
                closing(http.client.HTTPResponse(connection)) as response,
            ):
                connection.sendall(request)
                response.begin()
                return Response(response.status, response.headers, response.read())
        except (ConnectionError, ssl.SSLError):
            return Response(0, http.client.HTTPMessage(), b"")


@asynccontextmanager
async def run_gateway():
    async with AsyncExitStack() as stack:
        gateway = Gateway(stack)
        gateway.translator.update(secrets={"ns/good": CA.issue("a.test")})
        await gateway.restart()
        yield gateway
