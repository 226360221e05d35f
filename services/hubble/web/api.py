"""Handlers of the web page's API under ``/api``, with a limit on concurrent requests."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from cilia.client.problems import INPUT_ERRORS, describe_problem
from cilia.runtime.errors import BadInput, Refused, Unavailable
from services.hubble.web.feed import UpdateFeed
from services.hubble.web.messages import Question, Update
from services.hubble.web.overview import OverviewCache
from services.hubble.web.policies import explain, read_timeline
from services.hubble.web.selection import read_filter, read_time
from services.hubble.web.what_if import evaluate_policies

BROWSER_TIMEOUT_SECONDS: Final = 20.0
"""Timeout for a browser to accept an update, or to send a request body."""
MAX_EXPLANATIONS: Final = 4


@dataclass(frozen=True, slots=True)
class Api:
    """The request handlers, and their data sources."""

    feed: UpdateFeed
    surveyor: OverviewCache
    diff_command: Sequence[str]

    def routes(self, viewers: int) -> list[web.RouteDef]:
        """Return the routes, for at most ``viewers`` concurrent viewers."""
        return [
            web.get("/api/flows", _limit_concurrency(self._get_flows, viewers), allow_head=False),
            web.get("/api/connection", _limit_concurrency(self._get_connection, viewers)),
            web.get("/api/namespaces", _limit_concurrency(self._get_namespaces, viewers)),
            web.get("/api/timeline", _limit_concurrency(self._get_timeline, viewers)),
            web.get("/api/cluster", _limit_concurrency(self._get_overview, viewers)),
            web.get("/api/explain", _limit_concurrency(self._explain, MAX_EXPLANATIONS)),
            web.post("/api/what-if", _limit_concurrency(self._what_if, 1)),
        ]

    async def _get_flows(self, request: web.Request) -> web.StreamResponse:
        rows = request.query.get("rows", "flows")
        choice = read_filter(request.query.get("filter", ""), self.feed.session.cluster, rows)
        if time_ns := read_time(request.query.get("at", "")):
            return _json_response(await self.feed.query_past(choice, time_ns))
        response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson", "X-Accel-Buffering": "no"})

        async def send(update: Update) -> None:
            async with asyncio.timeout(BROWSER_TIMEOUT_SECONDS):
                await response.prepare(request)
                await response.write(msgspec.json.encode(update) + b"\n")

        try:
            await self.feed.stream_updates(choice, send)
        except* (TimeoutError, ConnectionError, Unavailable) as errors:
            if not response.prepared:
                response = web.Response(status=503, text=str(errors.exceptions[0]))
            elif request.transport:
                request.transport.abort()  # frees the output that the browser has not read
        return response

    async def _get_connection(self, request: web.Request) -> web.Response:
        choice = read_filter(request.query.get("filter", ""), self.feed.session.cluster, "connections")
        return _json_response(await self.feed.latest(choice, read_time(request.query.get("at", ""))))

    async def _get_namespaces(self, request: web.Request) -> web.Response:
        return _json_response(await self.feed.namespaces())

    async def _get_timeline(self, request: web.Request) -> web.Response:
        return _json_response(await read_timeline(self.feed.session))

    async def _get_overview(self, request: web.Request) -> web.Response:
        return _json_response(await self.surveyor.overview())

    async def _explain(self, request: web.Request) -> web.Response:
        question = msgspec.convert(dict(request.query), Question)
        return _json_response(await explain(self.feed.session, question, read_time(request.query.get("at", ""))))

    async def _what_if(self, request: web.Request) -> web.Response:
        async with asyncio.timeout(BROWSER_TIMEOUT_SECONDS):
            text = await request.read()
        return _json_response(await evaluate_policies(self.diff_command, text))


def _json_response(message: object) -> web.Response:
    return web.Response(body=msgspec.json.encode(message) + b"\n", content_type="application/json")


def _limit_concurrency(call: Handler, limit: int) -> Handler:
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
