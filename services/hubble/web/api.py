"""Handlers of the web page's API under ``/api``, with a limit on concurrent requests."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from cilia.client.problems import INPUT_ERRORS, describe_problem
from cilia.errors import BadInput, Refused, Unavailable
from services.hubble.web.choice import read_filter, read_time
from services.hubble.web.feed import Feed
from services.hubble.web.messages import Question, Update
from services.hubble.web.overview import Surveyor
from services.hubble.web.policies import explain, read_timeline
from services.hubble.web.what_if import judge

BROWSER_TIMEOUT_SECONDS: Final = 20.0
"""Timeout for a browser to accept an update, or to send a request body."""
MAX_EXPLANATIONS: Final = 4


@dataclass(frozen=True, slots=True)
class Api:
    """The request handlers, and their data sources."""

    feed: Feed
    surveyor: Surveyor
    diff_command: Sequence[str]

    def routes(self, viewers: int) -> list[web.RouteDef]:
        """Return the routes, for at most ``viewers`` concurrent viewers."""
        return [
            web.get("/api/flows", _bounded(self._flows, viewers), allow_head=False),
            web.get("/api/connection", _bounded(self._connection, viewers)),
            web.get("/api/namespaces", _bounded(self._namespaces, viewers)),
            web.get("/api/timeline", _bounded(self._timeline, viewers)),
            web.get("/api/cluster", _bounded(self._cluster, viewers)),
            web.get("/api/explain", _bounded(self._explain, MAX_EXPLANATIONS)),
            web.post("/api/what-if", _bounded(self._what_if, 1)),
        ]

    async def _flows(self, request: web.Request) -> web.StreamResponse:
        rows = request.query.get("rows", "flows")
        choice = read_filter(request.query.get("filter", ""), self.feed.session.cluster, rows)
        if time_ns := read_time(request.query.get("at", "")):
            return _answer(await self.feed.recall(choice, time_ns))
        response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson", "X-Accel-Buffering": "no"})

        async def send(update: Update) -> None:
            async with asyncio.timeout(BROWSER_TIMEOUT_SECONDS):
                await response.prepare(request)
                await response.write(msgspec.json.encode(update) + b"\n")

        try:
            await self.feed.follow(choice, send)
        except* (TimeoutError, ConnectionError, Unavailable) as errors:
            if not response.prepared:
                response = web.Response(status=503, text=str(errors.exceptions[0]))
            elif request.transport:
                request.transport.abort()  # frees the output that the browser has not read
        return response

    async def _connection(self, request: web.Request) -> web.Response:
        choice = read_filter(request.query.get("filter", ""), self.feed.session.cluster, "connections")
        return _answer(await self.feed.latest(choice, read_time(request.query.get("at", ""))))

    async def _namespaces(self, request: web.Request) -> web.Response:
        return _answer(await self.feed.namespaces())

    async def _timeline(self, request: web.Request) -> web.Response:
        return _answer(await read_timeline(self.feed.session))

    async def _cluster(self, request: web.Request) -> web.Response:
        return _answer(await self.surveyor.overview())

    async def _explain(self, request: web.Request) -> web.Response:
        question = msgspec.convert(dict(request.query), Question)
        return _answer(await explain(self.feed.session, question, read_time(request.query.get("at", ""))))

    async def _what_if(self, request: web.Request) -> web.Response:
        async with asyncio.timeout(BROWSER_TIMEOUT_SECONDS):
            text = await request.read()
        return _answer(await judge(self.diff_command, text))


def _answer(message: object) -> web.Response:
    return web.Response(body=msgspec.json.encode(message) + b"\n", content_type="application/json")


def _bounded(call: Handler, limit: int) -> Handler:
    """Wrap a handler to limit its concurrent requests, and to turn failures into text responses."""
    semaphore = asyncio.Semaphore(limit)

    async def answer(request: web.Request) -> web.StreamResponse:
        if semaphore.locked():
            return web.Response(
                status=503, text=f"hubble is busy: {request.path} is at its limit of concurrent requests ({limit})"
            )
        try:
            async with semaphore:
                return await call(request)
        except (BadInput, msgspec.ValidationError) as error:
            return web.Response(status=400, text=str(error))
        except Unavailable as error:
            return web.Response(status=503, text=str(error))
        except Refused as refused:
            status = 400 if refused.problem.code in INPUT_ERRORS else 503
            return web.Response(status=status, text=describe_problem(refused.problem))

    return answer
