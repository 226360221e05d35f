"""Handlers of the web page's API under ``/api``, with a limit on concurrent requests."""

import asyncio
import time
from collections.abc import Collection, Iterator, Sequence
from copy import copy
from dataclasses import dataclass
from typing import Final

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler
from msgspec.structs import replace

from cilia.client.data import dump_yaml
from cilia.client.explanations import describe_mismatch, describe_reason, describe_tier
from cilia.client.problems import INPUT_ERRORS, describe_problem
from cilia.client.reporter import WarningCollector
from cilia.client.session import Session
from cilia.client.verdicts.frontends import NoBackend, explain_in_cluster
from cilia.contracts.explanations import Explained, ExplainFlow, MismatchKind, PeerSelector, Side
from cilia.contracts.flow_events import FlowVerdict
from cilia.contracts.http_requests import HttpRequest
from cilia.contracts.messages import Empty
from cilia.contracts.tables import POLICIES, policy_name, policy_object_key
from cilia.contracts.timeline import HUBBLE_POLICIES_AT, HUBBLE_TIMELINE, HUBBLE_VERDICT_AT, ExplainAt, ListAt
from cilia.model.policy.stored.recovery import decode_document
from cilia.runtime.errors import BadInput, Refused, Unavailable, Unknown
from services.hubble.web.feed import UpdateFeed
from services.hubble.web.messages import Change, Citation, Explanation, Question, Ruling, Timeline, Update
from services.hubble.web.overview import OverviewCache
from services.hubble.web.selection import read_filter, read_time
from services.hubble.web.what_if import evaluate_policies

BROWSER_TIMEOUT_SECONDS: Final = 20.0
"""Timeout for a browser to accept an update, or to send a request body."""
MAX_EXPLANATIONS: Final = 4
MAX_DOCUMENTS: Final = 16
MAX_DOCUMENT_LENGTH: Final = 1 << 14
"""Maximum length of a policy that is shown, because converting it to YAML blocks the event loop."""
MAX_CHANGES: Final = 100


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


# Provides the web page with explanations of current and past verdicts, and with policy changes.


async def explain(session: Session, question: Question, time_ns: int) -> Explanation:
    """Explain a flow with the policies at ``time_ns``, or with the current policies if that is 0.

    Raises:
        BadInput, Refused, Unavailable: The flow is invalid, or the component does not respond.
    """
    names = tuple(filter(None, question.names.split(",")))
    request = HttpRequest(question.method, question.path, question.host, server_name=question.server_name)
    flow = ExplainFlow(
        PeerSelector(question.source),
        PeerSelector(question.destination),
        question.port,
        names=names,
        query=question.query,
        request=None if request == HttpRequest() else request,
    )
    if time_ns:
        explained = await session.call(HUBBLE_VERDICT_AT, ExplainAt(time_ns, flow))
    else:
        explained = await _explain_now(session, flow)
    sides = [direction_verdict(explained.egress), direction_verdict(explained.ingress)]
    cited = [*dict.fromkeys(each.policy for side in sides for each in (*side.deciding, *side.nearest))]
    documents = await _read_documents(session, cited[:MAX_DOCUMENTS], time_ns) if cited else {}
    texts = {
        key: dump_yaml(decode_document(each)) for key, each in documents.items() if len(each) <= MAX_DOCUMENT_LENGTH
    }
    return Explanation(explained.allowed, sides, texts)


async def _explain_now(shared: Session, flow: ExplainFlow) -> Explained:
    """Explain a flow as ``cilia policy explain`` does. That command's warnings become notes."""
    session, collector = copy(shared), WarningCollector()
    session.reporter = collector
    try:
        explained = await explain_in_cluster(session, flow)
    except (NoBackend, Unknown) as error:
        raise BadInput("destination", str(error)) from error
    notes = dict.fromkeys((*explained.egress.notes, *explained.choices, *collector.warnings))
    return replace(explained, egress=replace(explained.egress, notes=tuple(notes)))


def direction_verdict(side: Side) -> Ruling:
    """Return one direction's verdict, worded as in ``cilia policy explain``."""
    reason = describe_reason(side).strip(": ")
    if side.rules:
        reason = f"as a backend of {', '.join(side.services)}, by a rule of" if side.services else "by a rule of"
    return Ruling(
        direction=side.direction,
        subject=side.subject,
        verdict=FlowVerdict.AUDIT if side.audited else FlowVerdict.FORWARDED if side.allowed else FlowVerdict.DROPPED,
        reason=reason,
        deciding=[*(Citation(path.policy, path.rule) for path in side.rules), *map(Citation, side.isolated_by)],
        nearest=[
            Citation(near.policy, near.rule, (*map(describe_mismatch, near.mismatches),)) for near in side.nearest
        ],
        suggestion=side.suggestion,
        notes=(*map(describe_tier, side.tiers), *_proxy_hints(side), *side.notes),
    )


def _proxy_hints(side: Side) -> Iterator[str]:
    if side.is_proxied:
        allowed = "; ".join(each.allows for each in side.clauses)
        yield "proxied by Envoy" + (allowed and f", which allows: {allowed}")
    if any(each.kind is MismatchKind.HEADER for near in side.nearest for each in near.mismatches):
        yield "the request's headers are not known here; pass them to 'cilia policy explain --header'"


async def _read_documents(session: Session, keys: Collection[str], time_ns: int) -> dict[str, str]:
    if not time_ns:
        return {key: row.document for key, row in (await session.read(POLICIES)).items() if key in keys}
    found, after = dict[str, str](), ""
    while True:
        page = await session.call(HUBBLE_POLICIES_AT, ListAt(time_ns, after))
        for each in page.items:
            if (key := policy_object_key(each.kind, each.namespace, each.name)) in keys:
                found[key] = each.document
        if not (after := page.next):
            return found


async def read_timeline(session: Session) -> Timeline | None:
    """Return the history's time range and latest policy changes, or None if there is no history."""
    try:
        kept = await session.call(HUBBLE_TIMELINE, Empty())
    except (Refused, Unavailable):
        return None
    moments = kept.moments[-MAX_CHANGES:]
    changes = [Change(each.time_ns // 10**6, f"{policy_name(each.key)} {each.change}") for each in moments]
    return Timeline(kept.spans[0].since_ns // 10**6 + 1, time.time_ns() // 10**6, changes) if kept.spans else None
