"""Tests the contents of the web page's flow streams, and that each ends when its viewer
disconnects.
"""

from collections.abc import Callable

import msgspec
import pytest
from aiohttp import ClientResponse, ClientSession
from msgspec.structs import replace

from cilia.contracts.flows import FlowPage
from cilia.flows.relay.notifications import LiveStart
from cilia.runtime.errors import Unavailable
from laboratory.wait import wait_until
from services.hubble.web import api, feed
from services.hubble.web.messages import Update
from tests.unit.hubble.web.conftest import Sources
from tests.unit.hubble.web.samples import DENIED, LET_IN, recorded


async def first(stream: ClientResponse, holds: Callable[[Update], object]) -> Update:
    while not holds(update := msgspec.json.decode(await stream.content.readline(), type=Update)):
        pass
    return update


async def test_service_map_starts_from_recorded_flows_then_adds_live_flows(
    client: ClientSession, sources: Sources
) -> None:
    sources.answers["flows"] = [FlowPage((recorded("lab/probe"),), next="more"), FlowPage((recorded("shop/web"),))]
    async with client.get("/api/flows", params={"filter": "--from-namespace shop"}) as stream:
        (link,) = (await first(stream, lambda update: update.links)).links
        assert (link.source, link.flows, link.verdict) == ("shop/web", 7, "forwarded")
        sources.items.put_nowait([LET_IN])
        sources.items.put_nowait(LiveStart())
        sources.items.put_nowait([LET_IN, DENIED])
        (link,) = (await first(stream, lambda update: update.rows)).links
        assert (link.flows, link.drops, link.verdict) == (8, 1, "dropped")
    assert sources.queries[0].wanted.rate * 30 == feed.FLOWS_PER_SECOND


async def test_web_ui_streams_live_flows_with_notice_when_flow_recorder_is_down(
    client: ClientSession, sources: Sources
) -> None:
    sources.items.put_nowait([DENIED])
    async with client.get("/api/flows") as stream:
        assert "recorder is unavailable" in (await first(stream, lambda update: update.rows)).notices[0]


async def test_web_ui_flow_stream_returns_503_when_nats_is_down(client: ClientSession, sources: Sources) -> None:
    sources.items.put_nowait(Unavailable("the bus", "away"))
    async with client.get("/api/flows?filter=--node+a") as answer:
        assert (answer.status, await answer.text()) == (503, "the bus is unavailable: away")


async def test_web_ui_at_client_limit_accepts_new_client_only_after_a_disconnect(
    client: ClientSession, sources: Sources
) -> None:
    for _ in range(5):
        sources.answers["flows"] = [FlowPage(())] * 2
        streams = [await client.get("/api/flows") for _ in range(3)]
        assert ([each.status for each in streams], sources.open) == ([200, 200, 503], 2)
        for each in streams:
            each.close()
        await wait_until(lambda: not sources.open)
        await (await client.get("/api/timeline")).read()


async def test_stalled_web_ui_client_is_disconnected(
    client: ClientSession, sources: Sources, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_cut_off() -> bool:
        sources.items.put_nowait([replace(DENIED, source_labels=("x" * 30_000,))] * 100)
        return not sources.open

    sources.items.put_nowait([])
    async with client.get("/api/flows"):
        monkeypatch.setattr(api, "BROWSER_TIMEOUT_SECONDS", 0.05)
        await wait_until(is_cut_off)


async def test_web_ui_flow_history_query_returns_one_update_with_truncation_notice(
    client: ClientSession, sources: Sources, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feed, "MAX_PAST", 2)
    sources.items.put_nowait([DENIED, DENIED])
    update = await (await client.get("/api/flows?at=1970-01-01T01:00:00Z")).json()
    assert [(query.since_ns, query.until_ns) for query in sources.queries] == [(3300 * 10**9, 3600 * 10**9)]
    assert update["links"][0]["drops"] == 2
    assert "last 2 flows" in update["notices"][0]


@pytest.mark.parametrize(
    ("field", "value", "said"),
    [
        ("filter", "--port http", "--port: 'http' is not a number"),
        ("rows", "packets", "'packets' is not one of flows, connections"),
        ("filter", "--namespce a", "did you mean --namespace?"),
        ("filter", "--help", "'--help' is not a filter"),
        ("filter", "@/etc/passwd", "is not a filter"),
        ("filter", "--pod 'a", "No closing quotation"),
        ("filter", "--node 'a.status b'", "is not a valid node name"),
        ("filter", "--not", "must be followed by a filter"),
        ("filter", "-n a " * 300, "at most 1,024"),
        ("at", "noon", "at: 'noon' is not a valid time"),
        ("at", "9999-01-01T00:00:00Z", "is not a valid time"),
        ("at", "0001-01-01", "is not a valid time"),
    ],
    ids=lambda text: text[:20],
)
async def test_invalid_web_ui_flow_stream_parameter_returns_400(
    client: ClientSession, field: str, value: str, said: str
) -> None:
    async with client.get("/api/flows", params={field: value}) as answer:
        assert answer.status == 400
        assert said in await answer.text()
