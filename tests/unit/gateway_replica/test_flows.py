"""A gateway's access log, from the link to flows and metrics."""

import asyncio
import random

import msgspec
import pytest

from cilia.client.flows.descriptions import describe_packet, describe_verdict
from cilia.contracts.flow_events import Flow
from cilia.envoy.gateway_link import Requests
from cilia.flows.hubble.encoder import FlowEncoder
from cilia.flows.hubble.events import events_of
from laboratory.wait import wait_until
from services.agent.core.flows.http.connections import Connections
from services.agent.core.flows.http.gateways import MAX_WAITING_LINES, GatewayFlows
from services.agent.core.flows.http.requests import Consumers
from services.hubble.history.flows.rows import decode_term, encode_terms
from services.hubble.web.rows import explain_request
from tests.fakes.clock import end
from tests.unit.agent.core.flows.access_log import Pipeline, line

LINE = b"200\rHTTPRoute/shop/app#1\r10.0.0.5:443\r10.0.0.7:8080\r" + line()[:-1]


async def convert(*lines, weight=1):
    pipeline = Pipeline()
    consumers = Consumers(pipeline.reader, [lambda *_: pytest.fail("recorded")], pipeline.node.flows)
    flows = GatewayFlows(Connections({}.get), consumers, pipeline.requests, hidden=frozenset, share=1)
    flows.add("shop/gateway", Requests(lines=lines, weight=weight))
    task, seen = asyncio.create_task(flows.run()), pipeline.requests.counters
    await wait_until(lambda: task.done() or seen.requests + seen.damaged + seen.discarded == len(lines) * weight)
    assert not task.done(), task.exception()
    await end(task)
    await pipeline.reader.deliver_flows()
    return pipeline


async def test_flow_is_from_client_to_backend_with_its_route_and_no_policy_verdict():
    request, response = (await convert(LINE)).flows
    assert (request.source, request.destination, request.destination_port) == ("10.0.0.9", "10.0.0.7", 8080)
    assert describe_packet(request) == "HTTP/1.1 GET http://web/a via HTTPRoute/shop/app#1"
    assert (describe_verdict(request), explain_request(request)) == ("FORWARDED", None)
    assert (response.http.status, response.http.gateway) == (200, "shop/gateway")


async def test_sampled_line_counts_for_all_its_requests():
    pipeline = await convert(LINE, weight=50)
    assert sum(count for _, count in pipeline.node.scrape("hubble_http_requests_total")) == 50
    assert pipeline.reader.observers.unshown_with_layer7() == (0, 2 * 49)


async def test_client_and_backend_keep_their_own_ip_families():
    request, _ = (await convert(LINE.replace(b"10.0.0.7", b"[fd00::7]").replace(b"10.0.0.5", b"[fd00::5]"))).flows
    assert (request.source, request.destination) == ("10.0.0.9", "fd00::7")


async def test_mutated_and_surplus_lines_are_counted():
    chance, lines = random.Random(1), []
    for _ in range(MAX_WAITING_LINES + 5):
        at = chance.randrange(len(LINE))
        lines.append(LINE[:at] + chance.choice((b"", b"-", b"9" * 30, b"\r", b"\xff", b"\0", b":")) + LINE[at + 1 :])
    pipeline = await convert(*lines)
    assert pipeline.requests.counters.discarded == 5
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(pipeline.flows), type=list[Flow]) == pipeline.flows


async def test_route_reaches_hubble_api_and_history():
    request, _ = (await convert(LINE)).flows
    (event,) = events_of(request)
    assert "via HTTPRoute/shop/app#1" in FlowEncoder("c", lambda _: ()).encode(event).flow.Summary
    assert decode_term(encode_terms(request)[0]).http == request.http
