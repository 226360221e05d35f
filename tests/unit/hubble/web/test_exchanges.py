"""The flows of a request or a lookup become one row, to which filters and error rates apply."""

import random

import pytest
from msgspec.structs import replace

from cilia.contracts.flow_events import DnsDetails, EgressVerdict, Flow, FlowKind, FlowVerdict, HttpDetails
from cilia.flows.selection import Selection, swap_ends
from cilia.runtime.errors import BadInput
from services.hubble.web.exchanges import ErrorRates
from services.hubble.web.joined_view import JoinedView
from services.hubble.web.messages import ErrorRate, Request, Result, Update
from services.hubble.web.selection import read_filter
from tests.unit.hubble.web.samples import DENIED, LET_IN
from tests.unit.hubble.web.test_connections import CALL, view_of

OUT = replace(CALL, policy="CiliumNetworkPolicy/shop/out")
IN = replace(LET_IN, policy="CiliumClusterwideNetworkPolicy//in", backend_of=("shop/sql",))


def http(side: Flow, status: int, start_us: int = 0, latency_us: int = 900) -> list[Flow]:
    details, kind = HttpDetails("http", "GET", "db", "/a"), FlowKind.DROP if side.reason else FlowKind.TRACE
    request = replace(side, kind=kind, time_ns=CALL.time_ns + 1000 * start_us, http=details)
    reply = replace(swap_ends(request), kind=FlowKind.TRACE, verdict=FlowVerdict.FORWARDED, reason="")
    details, time_ns = replace(details, status=status, latency_us=latency_us), request.time_ns + 1000 * latency_us
    return [request, replace(reply, policy="", isolated_by=(), http=details, time_ns=time_ns)]


def lookup(qtype: str, rcode: int) -> list[Flow]:
    query = replace(CALL, kind=FlowKind.TRACE, direction=None, dns=DnsDetails("a.test", qtype))
    return [query, replace(swap_ends(query), dns=DnsDetails("a.test", qtype, rcode, latency_us=70))]


def shown(flows: list[Flow], terms: str = "") -> Update:
    """Return the update for past flows. Their context is read only if a flow is wanted."""
    choice = read_filter(terms, rows="connections")
    view = JoinedView(choice, 0.0, counts_past=True, is_live=False)
    if wanted := Selection(choice.wanted).select(flows):
        view.receive(
            [each for each in flows if each in wanted or Selection(choice.context or choice.wanted).matches(each)]
        )
    return view.take(0.0)


MIXED = [
    *(OUT, IN),
    *(*http(OUT, 200), *http(IN, 200, 100)),
    *(*http(OUT, 500, 2000), *http(IN, 500, 2100)),
    *(*http(OUT, 403, 4000), *http(DENIED, 403, 4100)),
    *(*lookup("A", 0), *lookup("AAAA", 3)),
]


def test_six_flows_of_a_request_become_one_row_in_any_order() -> None:
    flows = [OUT, IN, *http(OUT, 403), *http(DENIED, 403, 100, latency_us=50)]
    for seed in range(50):
        (row,) = shown(random.Random(seed).sample(flows, 6)).rows
        assert row.request == Request("http", "GET", "/a", Result.DENIED, "403", 900, "db")
        assert (row.source.name, row.service, row.is_reply) == ("shop/web-1", "shop/sql", False)
        assert [(each.side, each.verdict) for each in row.decisions] == [
            ("egress", "forwarded"),
            ("ingress", "dropped"),
        ]


PROXIED = replace(OUT, source_id=7, next_hop="proxy")


def from_envoy(port: int, at_server: Flow) -> list[Flow]:
    sent = replace(OUT, source_id=7, service="", frontend="", frontend_port=0)
    return [replace(each, source_port=port, backend_of=("shop/sql",)) for each in (sent, at_server)]


def test_probe_and_upstream_connection_of_envoy_belong_to_the_row_of_the_request() -> None:
    upstream = from_envoy(2001, IN)
    sides = http(PROXIED, 200), http(upstream[1], 200, 100)
    for first, second in (sides, sides[::-1]):
        (row,) = shown([PROXIED, *from_envoy(30_001, IN), *upstream, *first, *second]).rows
        assert (row.source.port, row.service, row.policies) == (40_000, "shop/sql", ("in", "shop/out"))


def test_connection_is_dropped_if_the_servers_node_drops_the_probes_of_envoy() -> None:
    (row,) = shown([PROXIED, *from_envoy(30_001, DENIED) * 2]).rows
    assert (row.verdict, row.drops, row.source.port, row.service) == ("dropped", 2, 40_000, "shop/sql")


@pytest.mark.parametrize("gap_us", [0, 1])
def test_equal_concurrent_requests_keep_their_own_rows(gap_us: int) -> None:
    slow, fast = http(IN, 504, 0, 9000), http(IN, 200, gap_us, 10)
    rows = shown([slow[0], fast[0], fast[1], slow[1]]).rows
    assert sorted((row.request.status, row.request.latency_us) for row in rows) == [("200", 10), ("504", 9000)]


def test_late_request_replaces_row_of_its_connection_and_late_response_updates_it() -> None:
    view, (request, response) = view_of(OUT, IN), http(IN, 500)
    (connection,) = view.take(0.0).rows
    view.receive([request])
    assert view.take(0.0).withdrawn == (connection.number,)
    (waiting,) = view.take(1.0).rows
    view.receive([response])
    (row,) = view.take(1.0).rows
    assert (waiting.request.result, row.request.result, row.number) == ("unanswered", "server-error", waiting.number)


def test_lookup_that_the_servers_node_drops_is_denied() -> None:
    assert [row.request.result for row in shown([CALL, lookup("A", 0)[0], DENIED]).rows] == ["denied"]


def test_drop_after_an_answered_request_keeps_its_own_row() -> None:
    rows = shown([*http(IN, 200), replace(DENIED, time_ns=CALL.time_ns + 10**9)]).rows
    assert [(row.verdict, bool(row.request)) for row in rows] == [("forwarded", True), ("dropped", False)]


@pytest.mark.parametrize(
    ("terms", "statuses"),
    [
        ("", "200 500 403 NOERROR NXDOMAIN"),
        ("--to-pod shop/db --protocol http", "200 500 403"),
        ("--not --from-pod shop/db --protocol http", "200 500 403"),
        ("--from-pod shop/db", ""),
        ("--to-service shop/sql --http-status 5+", "500"),
        ("--http-status 403 --drops", "403"),
        ("--http-status 403 --verdict forwarded", ""),
        ("--failed", "500 403 NXDOMAIN"),
        ("--not --failed", "200 NOERROR"),
        ("--dns-rcode noerror", "NOERROR"),
        ("--policy shop/db", "403"),
        ("--policy out --drops", "403"),
        ("--policy in --http-status 5+", "500"),
        ("--not --policy shop/out", ""),
        ("--reply --protocol dns", "NOERROR NXDOMAIN"),
        ("--node node1 --failed", "500 403"),
    ],
)
def test_web_ui_filter_applies_to_the_whole_request(terms: str, statuses: str) -> None:
    update = shown(MIXED, terms)
    assert [row.request.status for row in update.rows] == statuses.split()
    assert bool(update.links) == bool(statuses)


@pytest.mark.parametrize(("terms", "total"), [("", 5), ("--failed", 0)])
def test_error_rate_counts_each_request_once(terms: str, total: int) -> None:
    assert shown(MIXED, terms).error_rates == [ErrorRate("shop/web", "shop/db", total, 1, 1, 1)]
    assert {link.port: link.drops for link in shown(MIXED, terms).links} == {"5432/TCP": 0, "HTTP request": 1}


def test_error_rate_follows_a_corrected_result_and_expires() -> None:
    rates, first = ErrorRates(has_totals=True), (0, ("a", "b"), Result.CLIENT_ERROR)
    rates.replace(None, first)
    rates.replace(first, (0, ("a", "b"), Result.DENIED))
    assert [rates.recent(seconds * 10**9) for seconds in (60, 70)] == [[ErrorRate("a", "b", 1, 0, 0, 1)], []]


@pytest.mark.parametrize("name", ["in", "CiliumClusterwideNetworkPolicy/in", "shop/out", OUT.policy])
def test_policy_filter_matches_both_sides_of_a_flow_within_one_node(name: str) -> None:
    both = replace(IN, egress=EgressVerdict(OUT.policy))
    assert Selection(read_filter(f"--policy {name}").wanted).select([both, DENIED]) == [both]


@pytest.mark.parametrize("terms", ["--policy shop/", "--policy a/b/c/d", "--dns-rcode 404"])
def test_invalid_policy_or_response_code_is_refused(terms: str) -> None:
    with pytest.raises(BadInput, match="{}: '{}' is not".format(*terms.split())):
        read_filter(terms)
