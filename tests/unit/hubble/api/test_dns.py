"""Tests DNS flows and names in Hubble's API, the history, the export, the web page and the CLI."""

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from cilia.client.flows.descriptions import describe_flow
from cilia.contracts.flow_events import DnsDetails, ObserveFlows
from cilia.flows.hubble.encoder import FlowEncoder
from cilia.flows.hubble.events import main_event
from cilia.flows.hubble.flows import response_of
from cilia.flows.selection import Selection
from cilia.flows.traffic import named_pair_of, pair_of
from cilia.runtime.errors import BadInput
from services.hubble.otlp.config import OtlpConfig
from services.hubble.otlp.records import to_log_record
from services.hubble.web.links import MAX_NAMES, ServiceMapLinks
from services.hubble.web.rows import explain_request
from services.hubble.web.selection import read_filter
from tests.fakes.collector import attributes
from tests.unit.hubble.api.samples import ALLOWED, DENIED, TRACED, selected
from tests.unit.hubble.api.test_wire import read
from tests.unit.hubble.history.archives import ALL, NOW, in_memory, joined, pages

ENCODER = FlowEncoder("east", lambda _: ())
NAME = "api.example.test"
EXTERNAL = {
    "destination": "192.0.2.7",
    "destination_identity": 2,
    "destination_endpoint": "",
    "destination_labels": ("reserved:world",),
    "destination_names": (NAME,),
}
QUERY = replace(TRACED, protocol="udp", destination_port=53, tcp_flags=0, dns=DnsDetails(NAME, "A"))
ANSWER = replace(
    QUERY,
    is_reply=True,
    source_port=53,
    destination_port=9,
    dns=DnsDetails(NAME, "A", 0, ("192.0.2.7",), ("edge.test",), ("A",), 30, 1500),
)
FLOWS = {
    "q": QUERY,
    "a": ANSWER,
    "d": replace(DENIED, destination_port=53, dns=DnsDetails("bad.test", "AAAA")),
    "c": replace(ALLOWED, **EXTERNAL),
    "e": replace(DENIED, names_expired_ns=NOW, **EXTERNAL),
    "t": replace(TRACED, source_names=("b.test",)),
}


@pytest.mark.parametrize(
    ("letter", "expected"),
    [
        (
            "q",
            {10: 2, 19: {1: 129}, 15: {1: 1, 100: {1: f"{NAME}.", 5: "bpf", 7: "A"}}, 100000: f"DNS Query {NAME}. A"},
        ),
        (
            "a",
            {
                15: {
                    1: 2,
                    2: 1_500_000,
                    100: {1: f"{NAME}.", 2: "192.0.2.7", 3: 30, 4: "edge.test.", 5: "bpf", 7: "A", 8: "A"},
                }
            },
        ),
        ("a", {100000: f'DNS Answer "192.0.2.7" CNAMEs: "edge.test." TTL: 30 (Query {NAME}. A)'}),
        ("d", {2: 2, 19: {1: 129}, 25: 133}),
        ("e", {14: NAME, 15: None, 100000: f"TCP; {NAME} expired at 2027-01-15T08:00:00.000000000Z"}),
        ("t", {13: "b.test"}),
    ],
)
def test_dns_fields_use_hubble_protobuf_field_numbers(letter: str, expected: dict[int, Any]) -> None:
    response = ENCODER.encode(main_event(FLOWS[letter]))
    assert response == response_of(main_event(FLOWS[letter]), "east")
    found = read(response.flow.SerializeToString(), expected)
    assert {number: found.get(number) for number in expected} == expected


@pytest.mark.parametrize(
    ("given", "letters"),
    [
        ({"protocol": ["DNS"]}, "qad"),
        ({"protocol": ["udp"]}, "qa"),
        ({"protocol": ["dns"], "destination_port": ["53"]}, "qd"),
        ({"event_type": [{"type": 129}]}, "qad"),
        ({"event_type": [{"type": 129}], "protocol": ["tcp"]}, "d"),
        ({"event_type": [{"type": 129}], "protocol": ["http"]}, ""),
        ({"event_type": [{"type": 1}, {"type": 4}, {"type": 5}]}, "cet"),
        ({"destination_fqdn": ["*.TEST."]}, "ce"),
        ({"destination_fqdn": ["example.test"]}, ""),
        ({"source_fqdn": ["*"]}, "t"),
        ({"dns_query": ["pi.*test"]}, "qa"),
        ({"dns_query": [r"^bad\.test\.$"]}, "d"),
        ({"dns_query": ["^(bad|worse)[.]"]}, "d"),
        ({"dns_query": [""]}, "qad"),
        ({"experimental": {"cel_expression": ["_flow.l7.dns.ttl > 9u"]}}, "a"),
    ],
)
def test_hubble_dns_filter_matches_same_flows_in_allowlist_and_denylist(given: dict[str, Any], letters: str) -> None:
    for field, expected in (("whitelist", {*letters}), ("blacklist", {*FLOWS} - {*letters})):
        assert {letter for letter, flow in FLOWS.items() if selected(flow, **{field: [given]})} == expected


@pytest.mark.parametrize(
    ("field", "value"), [("dns_query", "(a"), ("source_fqdn", "a..b"), ("destination_fqdn", "[a]")]
)
def test_invalid_hubble_dns_filter_pattern_error_names_field_and_value(field: str, value: str) -> None:
    with pytest.raises(BadInput, match=field) as raised:
        selected(QUERY, whitelist=[{field: [value]}])
    assert value in str(raised.value)


def test_dns_flow_request_is_compatible_with_older_agents() -> None:
    assert msgspec.json.encode(ObserveFlows().with_dns()) == b'{"required":[[{},{"headers":["dns"]}]]}'


@pytest.mark.parametrize(
    ("options", "letters"),
    [
        ("", "qadce"),
        ("--protocol dns", "qad"),
        ("--not --protocol dns", "ce"),
        ("--type l7,trace", "qadt"),
        ("--type drop", "de"),
        ("--dns-query *.example.test", "qa"),
        ("--not --dns-query bad.test", "qace"),
        ("--to-fqdn API.* --drops", "e"),
        ("--not --fqdn *.test", "qad"),
        (None, "cet"),
    ],
)
def test_flow_history_returns_complete_dns_flows_for_cli_filters(options: str | None, letters: str) -> None:
    flows = {letter: replace(flow, time_ns=NOW + at) for at, (letter, flow) in enumerate(FLOWS.items())}
    request = ALL if options is None else replace(ALL, wanted=read_filter(options).wanted)
    with in_memory(flows.values()) as sql:
        assert joined(pages(sql, request)) == [flows[letter] for letter in letters]


@pytest.mark.parametrize(
    ("letter", "text"),
    [
        ("a", f"DNS answer {NAME} A: CNAME edge.test 192.0.2.7 TTL 30 (1.5 ms) FORWARDED"),
        ("d", "DNS query bad.test AAAA DROPPED at egress of shop/web-1: no DNS rule allows the name"),
        ("c", f"-> {NAME}:80 (192.0.2.7) TCP SYN"),
        ("e", f"denied by default; {NAME} expired at 2027-01-1"),
    ],
)
def test_cli_flow_line_shows_dns_name(letter: str, text: str) -> None:
    assert text in describe_flow(FLOWS[letter])


def test_hubble_export_includes_dns_flows_when_configured() -> None:
    assert [Selection(OtlpConfig(dns=each).flow_request).matches(ANSWER) for each in (False, True)] == [False, True]
    assert (
        attributes(to_log_record(ANSWER, 1).attributes).items()
        >= {"dns.question.name": NAME, "cilia.dns.ttl": 30}.items()
    )


def test_hubble_service_map_has_edges_for_fqdns_and_denied_queries() -> None:
    links = ServiceMapLinks(is_one_sided=False)
    for letter in "qadc":
        links.add(FLOWS[letter], 1)
    assert [(link.destination, link.port) for link in links.take()] == [("default/db", "DNS query"), (NAME, "80/TCP")]
    links.add(replace(QUERY, dns=FLOWS["d"].dns, time_ns=QUERY.time_ns + 5 * 10**9), 1)
    assert [(link.port, link.verdict) for link in links.take()] == [("DNS query", "forwarded")]
    for number in range(2 * MAX_NAMES):
        links.add(replace(FLOWS["c"], destination_names=(f"n{number}.test",)), 1)
    assert [link.destination for link in links.take()][MAX_NAMES - 1 :] == ["world"]


def test_web_ui_verdict_explanation_uses_dns_query_and_unexpired_fqdns() -> None:
    questions = [explain_request(FLOWS[letter]) for letter in "dce"]
    assert [(each.names, each.query) for each in questions] == [("", "bad.test"), (NAME, ""), ("", "")]


def test_dns_name_cannot_be_mistaken_for_reserved_policy_entity() -> None:
    flow = replace(FLOWS["c"], destination_names=("host",))
    assert (named_pair_of(flow)[1], pair_of(flow)[1]) == ("host.", "world")
