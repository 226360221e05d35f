"""Explanations and the timeline, as the page gets them."""

import pytest
from aiohttp import ClientSession

from cilia.contracts.direction import Direction
from cilia.contracts.explanations import Explained, RulePath, Side, VerdictReason
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.timeline import Page, PastPolicy, PolicyMoment, Span, Timeline
from cilia.runtime.errors import Refused
from tests.unit.hubble.web.conftest import Sources

KEY = "NetworkPolicy/shop/db"
EXPLAIN = "/api/explain?source=a&destination=b&port=80"


async def test_past_verdict_is_explained_with_policies_of_that_time(client: ClientSession, sources: Sources) -> None:
    egress = Side(Direction.EGRESS, "a", True, VerdictReason.RULE, (RulePath(KEY, "spec.egress[0]"),))
    ingress = Side(Direction.INGRESS, "b", True, VerdictReason.DEFAULT_DENY, isolated_by=(KEY,), audited=True)
    other, cited = (PastPolicy("NetworkPolicy", "shop", name, '{"spec": 1}', "ann", 1) for name in ("cart", "db"))
    sources.answers["verdict-at"] = [Explained("a", "b", "TCP", 80, True, egress, ingress)]
    sources.answers["policies-at"] = [Page((other,), "more"), Page((cited,))]
    answer = await (await client.get(f"{EXPLAIN}&at=2026-01-01T00:00:00Z")).json()
    assert answer["documents"] == {KEY: "spec: 1\n"}
    assert [(side["verdict"], side["deciding"][0]["rule"]) for side in answer["sides"]] == [
        ("forwarded", "spec.egress[0]"),
        ("audit", ""),
    ]


@pytest.mark.parametrize(("code", "status"), [(ProblemCode.NOT_FOUND, 400), (ProblemCode.BUSY, 503)])
async def test_web_api_returns_control_plane_error_as_plain_text(
    client: ClientSession, sources: Sources, code: ProblemCode, status: int
) -> None:
    sources.answers["explain"] = [Refused(Problem(code, "<b>no"))]
    async with client.get(EXPLAIN) as answer:
        assert (answer.status, answer.content_type, await answer.text()) == (status, "text/plain", "<b>no")


async def test_web_policy_explain_error_names_missing_parameter(client: ClientSession) -> None:
    assert "`destination`" in await (await client.get("/api/explain?source=a")).text()


async def test_web_ui_timeline_starts_within_recorded_history(client: ClientSession, sources: Sources) -> None:
    assert await (await client.get("/api/timeline")).json() is None
    sources.answers["timeline"] = [Timeline((Span(1_500_000, 10**9),), (PolicyMoment(7 * 10**6, KEY, "created"),))]
    answer = await (await client.get("/api/timeline")).json()
    assert (answer["oldest_ms"], answer["changes"]) == (2, [{"time_ms": 7, "summary": "shop/db created"}])
