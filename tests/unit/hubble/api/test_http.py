"""Tests HTTP and TLS flows in Hubble's API, the history, the exports, the web page and the CLI."""

import json

import msgspec
import pytest
from msgspec.structs import replace

from cilia.client.flows.descriptions import describe_flow, explain_arguments
from cilia.contracts.flow_events import HttpDetails, ObserveFlows
from cilia.flows.hubble.encoder import FlowEncoder
from cilia.flows.hubble.events import events_of, main_event
from cilia.flows.hubble.flows import response_of
from cilia.flows.hubble.json_lines import LineEncoder
from cilia.flows.selection import Selection
from cilia.runtime.errors import BadInput
from services.hubble.otlp.config import OtlpConfig
from services.hubble.otlp.records import to_log_record
from services.hubble.web.links import ServiceMapLinks
from services.hubble.web.selection import read_filter
from tests.fakes.collector import attributes
from tests.unit.hubble.api.samples import ALLOWED, DENIED, TRACED, selected
from tests.unit.hubble.api.test_wire import read
from tests.unit.hubble.history.archives import ALL, NOW, in_memory, joined, pages

ENCODER = FlowEncoder("east", lambda _: ())
GET = HttpDetails("http", "GET", "db", "/v1/a", "x=1", "HTTP/2")
URL = "http://db/v1/a?x=1"
FLOWS = {
    "q": replace(ALLOWED, kind=TRACED.kind, http=replace(GET, headers=(("accept", "a:b"),))),
    "r": replace(ALLOWED, kind=TRACED.kind, policy="", is_reply=True, http=replace(GET, status=503, latency_us=2500)),
    "d": replace(DENIED, http=HttpDetails("https", "PUT", "db", "/admin", protocol="HTTP/1.1")),
    "s": replace(DENIED, http=HttpDetails("tls", server_name="bad.test")),
    "p": replace(ALLOWED, next_hop="proxy"),
}


@pytest.mark.parametrize(
    ("letter", "expected"),
    [
        ("q", {10: 2, 19: {1: 129}, 15: {1: 1, 101: {2: "GET", 3: URL, 4: "HTTP/2", 5: {1: "accept", 2: "a:b"}}}}),
        ("r", {15: {1: 2, 2: 2_500_000, 101: {1: 503, 2: "GET", 3: URL, 4: "HTTP/2"}}}),
        ("r", {100000: f"HTTP/2 503 2ms (GET {URL})"}),
        ("d", {2: 2, 19: {1: 129}, 25: 133}),
        ("s", {2: 2, 15: {1: 1}, 100000: "TLS bad.test"}),
        ("p", {2: 5}),
    ],
)
def test_http_fields_use_hubble_protobuf_field_numbers(letter, expected):
    response = ENCODER.encode(main_event(FLOWS[letter]))
    assert response == response_of(main_event(FLOWS[letter]), "east")
    found = read(response.flow.SerializeToString(), expected)
    assert {number: found.get(number) for number in expected} == expected


def test_l7_redirected_connection_yields_verdict_and_to_proxy_trace_events():
    assert ENCODER.encode(events_of(FLOWS["p"])[-1]).flow.trace_observation_point == 1
    for flow in (*FLOWS.values(), ALLOWED):
        assert bool(selected(flow, whitelist=[{"verdict": ["REDIRECTED"]}])) == (flow is FLOWS["p"])


@pytest.mark.parametrize(
    ("given", "letters"),
    [
        ({"protocol": ["HTTP"], "destination_port": ["80"]}, "qrd"),
        ({"protocol": ["tls", "dns"]}, "s"),
        ({"event_type": [{"type": 129}]}, "qrds"),
        ({"http_status_code": ["404", "50+"], "event_type": [{"type": 129}]}, "r"),
        ({"http_method": ["get"], "protocol": ["tcp"]}, "qr"),
        ({"http_method": ["get"], "protocol": ["dns"]}, ""),
        ({"http_method": ["PUT"], "http_path": ["a"]}, "d"),
        ({"http_path": [r"\d/a$"]}, "qr"),
        ({"http_url": ["^https|bad"]}, "d"),
        ({"http_header": [{"key": "Accept", "value": "a:b"}]}, "q"),
        ({"experimental": {"cel_expression": ["_flow.l7.http.code > 500u"]}}, "r"),
    ],
)
def test_hubble_http_filter_matches_same_flows_in_allowlist_and_denylist(given, letters):
    for field, expected in (("whitelist", {*letters}), ("blacklist", {*FLOWS} - {*letters})):
        assert {letter for letter, flow in FLOWS.items() if selected(flow, **{field: [given]})} == expected


@pytest.mark.parametrize(
    ("field", "value"), [("http_status_code", "5xx"), ("http_path", "(?=a)"), ("http_method", "G T")]
)
def test_invalid_hubble_http_filter_error_names_field_and_value(field, value):
    with pytest.raises(BadInput, match=field) as raised:
        selected(ALLOWED, whitelist=[{field: [value]}])
    assert value in str(raised.value)


@pytest.mark.parametrize(
    ("options", "letters"),
    [
        ("", "qrdsp"),
        ("--type l7 --not --protocol tls", "qrd"),
        ("--protocol http --drops", "d"),
        ("--http-method GET,PUT --not --http-status 5+", "qd"),
        ("--http-path /a --http-url x=1", "qr"),
        ("--http-header 'accept: a:b'", "q"),
    ],
)
def test_flow_history_returns_complete_http_flows_for_cli_filters(options, letters):
    flows = {letter: replace(flow, time_ns=NOW + at) for at, (letter, flow) in enumerate(FLOWS.items())}
    with in_memory(flows.values()) as sql:
        assert joined(pages(sql, replace(ALL, wanted=read_filter(options).wanted))) == [flows[each] for each in letters]


def test_http_flow_support_stays_compatible_with_older_clients_and_agents():
    for wanted in (ObserveFlows(), ObserveFlows().with_dns(), OtlpConfig().flow_request):
        assert Selection(wanted).select([*FLOWS.values()]) == [FLOWS["p"]]
    assert msgspec.json.encode(read_filter("--http-status 5+").wanted.filters) == b'[{"headers":["http-status=5+"]}]'


@pytest.mark.parametrize(
    ("letter", "text"),
    [
        ("q", f"HTTP/2 GET {URL} FORWARDED at "),
        ("r", f"HTTP/2 503 2ms (GET {URL}) FORWARDED"),
        ("d", "PUT https://db/admin DROPPED at egress of shop/web-1: no rule allows the request"),
        ("s", "TLS bad.test DROPPED at egress of shop/web-1: no rule allows the server name"),
        ("p", "(to the proxy)"),
    ],
)
def test_cli_flow_line_shows_http_and_tls_details(letter, text):
    assert text in describe_flow(FLOWS[letter])


def test_suggested_policy_explain_command_includes_denied_http_request():
    assert explain_arguments(FLOWS["d"])[6:] == ["--method=PUT", "--path=/admin", "--host=db"]
    assert explain_arguments(FLOWS["s"])[6:] == ["--server-name=bad.test"]


def test_json_and_otlp_exports_include_http_response():
    (line,) = LineEncoder("east", lambda _: ()).encode(FLOWS["r"])
    assert json.loads(line)["flow"]["l7"]["http"]["code"] == 503
    assert Selection(OtlpConfig(http=True).flow_request).matches(FLOWS["r"])
    expected = {"url.full": URL, "http.response.status_code": 503, "cilia.http.latency_us": 2500}
    assert attributes(to_log_record(FLOWS["r"], 1).attributes).items() >= expected.items()


def test_denied_http_request_has_own_service_map_edge_until_allowed():
    links, later = ServiceMapLinks(is_one_sided=False, unix_ns=lambda: 1 << 62), DENIED.time_ns + 10**10
    for flow in (FLOWS["q"], FLOWS["d"], replace(FLOWS["q"], time_ns=later)):
        links.add(flow, 1)
    assert [(link.port, link.verdict) for link in links.take()] == [("HTTP request", "dropped")]
    links.add(replace(FLOWS["q"], time_ns=later, http=FLOWS["d"].http), 1)
    assert [link.verdict for link in links.take()] == ["forwarded"]
