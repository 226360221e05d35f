"""Envoy's access log, from the pipe to flows and metrics."""

import asyncio
import os
import random
from contextlib import closing

import msgspec
import pytest

from cilia.abi.structs import CT_ENTRY, CtEntry, CtTwin
from cilia.contracts.flow_events import HttpDetails
from cilia.contracts.layer7 import HeaderMatch, HttpRule, Layer7, Layer7Rule, SecretRef
from cilia.flows.relay.live import in_background
from cilia.model.http.files import ACCESS_LOG, Listener, ProxyStatus
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import BadConfig
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.core.conntrack.pairs import build_flow_key
from services.agent.core.flows.http.reader import LogPipe, LogReader, SecretHeaders, poll_discarded_lines
from services.agent.core.flows.reader import HTTP_QUEUE_FLOWS
from services.agent.features.proxy.settings import ProxyConfig
from tests.unit.agent.core.flows.access_log import START_US, Pipeline, line
from tests.unit.agent.core.flows.test_dns import agent, syn

__all__ = ["agent"]
DENIED = line("/admin", route="deny:0", status=403)


async def test_envoy_log_line_yields_request_and_response_flows_with_conntrack_metadata():
    pipeline = Pipeline()
    client, server, frontend = (pack_ip(ip_to_int(each)) for each in ("10.0.0.9", "10.0.0.2", "10.96.0.1"))
    entry = CtEntry.unpack(bytes(CT_ENTRY.size))._replace(
        initiator=1, identity=(301, 300), twin=CtTwin(frontend, 81, 4000)
    )
    pipeline.conntrack[build_flow_key((client, 4000), (server, 80), 6)] = entry
    request, response = await pipeline.see(line())
    assert request.http == HttpDetails("http", "GET", "web", "/a", protocol="HTTP/1.1")
    assert (request.policy, request.direction, request.time_ns) == ("policy 4", "ingress", START_US * 1000)
    assert (request.source_identity, request.service, request.frontend) == (300, "shop/db", "10.96.0.1")
    assert (response.source_endpoint, response.source_port, response.destination_identity) == ("shop/db", 80, 300)
    assert (response.http.status, response.http.latency_us, response.is_reply) == (200, 1500, True)
    pipeline.conntrack.clear()
    assert [flow.source_identity for flow in await pipeline.see(line(), line(number=8))] == [300, 0, 301, 301]


async def test_http_and_packet_flows_share_sequence_numbers(agent):
    for flow in await Pipeline().see(line()):
        agent.reader.add_http([(syn(), flow)])
    flows = await agent.see(syn(), syn(second=10**9))
    assert [(flow.sequence, bool(flow.http)) for flow in flows] == [(1, False), (2, True), (3, True), (4, False)]


@pytest.mark.parametrize(
    ("route", "verdict", "reason"),
    [("deny:0", "dropped", "policy-denied"), ("audit:0", "audit", ""), ("", "dropped", "invalid-packet")],
)
async def test_envoy_route_sets_verdict_of_request_but_not_response(route, verdict, reason):
    flows = await Pipeline().see(line(route=route))
    assert [(flow.verdict, flow.reason) for flow in flows] == [(verdict, reason), ("forwarded", "")]


@pytest.mark.parametrize(("status", "early", "late"), [(200, [False, True], []), (0, [False], [True])])
async def test_in_progress_http_request_is_reported_early_and_only_once(status, early, late):
    pipeline = Pipeline()
    assert [flow.is_reply for flow in await pipeline.see(line(stage="Periodic", status=status))] == early
    assert [flow.is_reply for flow in await pipeline.see(line())] == late
    assert (pipeline.requests.counters.requests, pipeline.summaries) == (1, [("/a", 1)])


async def test_http_request_flood_is_counted_without_hiding_denials_or_rare_requests():
    pipeline = Pipeline(rates=(10, 10))
    await pipeline.see(line() * 1000, line("/rare"))
    assert (len(pipeline.flows), pipeline.summaries[0]) == (40, ("/rare", 1))
    assert sum(count for _, count in pipeline.summaries) == 1001
    flows = await pipeline.see(line() * 1000, DENIED, line("/quiet", server="10.0.0.3") * 15)
    assert sorted(flow.http.path for flow in flows if not flow.is_reply) == ["/admin"] + ["/quiet"] * 10
    assert sum(count for _, count in pipeline.node.scrape("hubble_http_requests_total")) == 2017
    assert pipeline.reader.observers.unshown_with_layer7() == (0, 2 * (2017 - 31))
    pipeline.now += 1
    assert len(await pipeline.see(line() * 1000)) == 10


async def test_overloaded_envoy_log_reader_reports_denials_and_only_counts_other_requests():
    pipeline = Pipeline()
    await pipeline.requests.add(line() + DENIED, None, is_busy=True)
    assert (pipeline.summaries, pipeline.requests.counters.limited) == ([("/admin", 1)], 1)


async def test_http_denial_flow_is_queued_even_when_allowed_requests_fill_queue():
    pipeline = Pipeline(rates=(0, 0))
    await pipeline.requests.add(line() * (HTTP_QUEUE_FLOWS // 4 + 1), None)
    assert (await pipeline.see(DENIED))[-1].verdict == "dropped"
    assert pipeline.reader.observers.unshown_with_layer7() == (3, 0)


async def test_corrupt_access_log_line_is_counted_and_skipped():
    pipeline, first, second = Pipeline(), line(number=17), line(number=28)
    for at in range(3, len(first) - 4):
        flows = await pipeline.see(second[at:], first[:at] + second[at:], line("/whole"))
        assert [flow.http.path for flow in flows] == ["/whole"] * 2
        assert pipeline.requests.counters.damaged == 2 * (at - 2)


async def test_mutated_envoy_access_log_line_is_parsed_or_counted_as_corrupt():
    pipeline, chance = Pipeline(rates=(0, 0), context=["source_pod"]), random.Random(1)
    for _ in range(1000):
        at, damaged = chance.randrange(len(DENIED) - 1), pipeline.requests.counters.damaged
        insert = chance.choice([b"", b"\r", b" ", b"-", b":", b"0", b"9" * 12, b"\xff", b"\0"])
        flows = await pipeline.see(DENIED[:at] + insert + DENIED[at + 1 :])
        assert bool(flows) != (pipeline.requests.counters.damaged > damaged)


async def test_http_metric_cardinality_stays_bounded():
    pipeline = Pipeline(context=["source_pod"])
    await pipeline.see(*(line(method=f"M{each}", status=each) for each in range(460, 470)))
    labels = {"method": "Other", "reporter": "server", "source_pod": "client"}
    assert pipeline.node.scrape("hubble_http_requests_total") == [
        (labels | {"protocol": "HTTP/1.1", "status": "4xx"}, 10)
    ]
    assert pipeline.node.scrape() == []

    def histograms():
        return [each for family in pipeline.node.metrics.collect() for each in family.histograms]

    ((found, histogram),) = histograms()
    assert (found, histogram.counts[2], histogram.sum) == (labels, 10, pytest.approx(0.015))
    for _ in range(3):
        await pipeline.node.flows.sweep()
    assert histograms() == []


async def test_hubble_http_v1_metrics_label_server_as_source_of_responses():
    pipeline = Pipeline(context=["source_pod"], options=("http:v1", "flow:l7"))
    await pipeline.see(DENIED)
    labels, scrape = {"method": "GET", "protocol": "HTTP/1.1", "reporter": "server"}, pipeline.node.scrape
    assert scrape("hubble_http_requests_total") == [(labels | {"source_pod": "client"}, 1)]
    assert scrape("hubble_http_responses_total") == [(labels | {"source_pod": "db", "status": "403"}, 1)]
    assert [(each["subtype"], each["verdict"]) for each, _ in scrape()] == [("HTTP", "DROPPED"), ("HTTP", "FORWARDED")]


async def test_secret_http_header_stays_redacted_in_flows_after_its_rule_is_removed(tmp_path):
    secret = SecretHeaders(state := tmp_path / "state")

    async def shown():
        return (await Pipeline().see(line(headers=["x-token:s", "accept:a"]), hidden=secret.names()))[0].http.headers

    assert await shown() == ()
    rule = Layer7Rule(http=(HttpRule(headers=(HeaderMatch("X-Token", secret=SecretRef("a", "b")),)),))
    for listeners in ([Listener(id=1, egress=True, subject=9, policy=Layer7((rule,)))], []):
        (tmp_path / "new").write_bytes(msgspec.json.encode({"listeners": listeners}))
        (tmp_path / "new").replace(state)
        assert await shown() == (("accept", "a"),)


@pytest.mark.parametrize("names", [(":path",), ("a)%",), ("",), tuple("abcdefghi")])
def test_http_flow_settings_reject_header_names_that_cannot_be_logged(names):
    with pytest.raises(BadConfig, match="flow_headers"):
        ProxyConfig(flow_headers=names)


async def test_discarded_access_log_lines_are_counted_across_envoy_supervisor_restart(tmp_path, monkeypatch):
    monkeypatch.setattr("services.agent.core.flows.http.reader.POLL_SECONDS", 0)
    totals, added, has_read, path = [5, 8, 2], asyncio.Queue(), Wakeup(), tmp_path / "s"

    def answer(_, writer):
        writer.write(msgspec.json.encode(ProxyStatus(discarded_flows=totals.pop(0))))
        writer.close()

    async with (
        await asyncio.start_unix_server(answer, path),
        in_background(poll_discarded_lines(path, has_read, added.put_nowait)),
    ):
        for expected in (5, 3, 2):
            has_read.set()
            assert await asyncio.wait_for(added.get(), 20) == expected


def test_envoy_access_log_pipe_returns_only_complete_lines(tmp_path):
    os.mkfifo(path := tmp_path / ACCESS_LOG)
    with closing(LogPipe(path)) as pipe:
        for written, read in ((b"", b""), (b"a\nb", b"a\n"), (b"c\n" + b"x" * 5000, b"bc\n"), (b"\nd\n", b"?\nd\n")):
            path.write_bytes(written)
            assert pipe.read() == read


async def test_envoy_log_reader_recovers_from_missing_invalid_or_recreated_pipe(tmp_path, monkeypatch):
    monkeypatch.setattr("services.agent.core.flows.http.reader.CHECK_SECONDS", 0.001)
    pipeline, path = Pipeline(), tmp_path / "proxy" / ACCESS_LOG
    reader = LogReader(path.parent, pipeline.requests, share=1)

    async def until(holds):
        while True:
            await asyncio.sleep(0.001)
            if holds():
                return

    async with asyncio.timeout(20), in_background(reader.run()):
        path.parent.mkdir()
        path.touch()
        await until(lambda: "not a named pipe" in reader.problem)
        for _ in range(2):
            path.unlink()
            await until(path.is_fifo)
            path.write_bytes(line())
            await until(lambda: pipeline.summaries)
            assert (pipeline.summaries.pop(), reader.problem) == (("/a", 1), "")


@pytest.mark.parametrize(
    ("status", "cause"),
    [(408, "took too long"), (431, "were too large"), (500, "out of memory"), (503, "out of memory")],
)
async def test_http_request_over_envoy_limit_shows_in_flows_counters_and_status(status, cause):
    pipeline = Pipeline()
    flows = await pipeline.see(line(route="", status=status), line(status=status))
    assert [flow.reason for flow in flows if flow.reason] == ["proxy-limit"]
    assert (pipeline.requests.counters.over_limit, cause in pipeline.requests.problem) == (1, True)
    pipeline.now += 60
    assert not pipeline.requests.problem
