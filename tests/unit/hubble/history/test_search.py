"""Tests that searching the flow archive gives the same result as filtering a plain list."""

from itertools import count
from random import Random
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import (
    DnsDetails,
    EgressVerdict,
    Flow,
    FlowFilter,
    FlowKind,
    FlowVerdict,
    HttpDetails,
    ObserveFlows,
    PeerFilter,
    PolicyMatch,
    RecallFlows,
    Totals,
)
from cilia.contracts.ids import NodeName
from cilia.flows.selection import Selection
from cilia.runtime.errors import Refused
from services.hubble.history.flows import pushdown, search
from services.hubble.history.flows.search import Search
from tests.unit.hubble.history.archives import ALL, NOW, bulky, flow, in_memory, joined, pages

OF_PEERS: dict[str, list[Any]] = {
    "pods": ["shop/app0", "shop/app1", "shop/*"],
    "services": ["shop/db", "shop/*"],
    "identities": [300, 302, 2**70],
    "prefixes": ["10.0.0.0/31", "10.0.0.2", "fd00::/8"],
    "ports": [80, 443, -1, 2**70],
    "workloads": ["shop/app2", "'; DROP TABLE flows; --"],
    "labels": ["app=0", "app!=1", "!app"],
}
OF_FLOWS: dict[str, list[Any]] = {
    "verdicts": [*FlowVerdict],
    "kinds": [*FlowKind],
    "protocols": [6, 17],
    "nodes": ["node1", "node2"],
    "reasons": ["", "policy-denied"],
    "families": [4, 6],
    "headers": ["tcp", "icmpv4", "icmpv6"],
    "tcp_flags": [2, 16, 18],
}


def some_flow(random: Random, number: int) -> Flow:
    ends: dict[str, Any] = {}
    for end in ("source", "destination"):
        pod = random.randrange(3)
        ends |= {
            end: ("10.0.0.1", "fd00::1", "")[pod],
            f"{end}_identity": 300 + pod,
            f"{end}_endpoint": f"shop/app{pod}",
        }
        ends |= {f"{end}_labels": (f"k8s:app={pod}",), f"{end}_port": random.choice((80, 443, 40_000))}
    rest = {field: random.choice(OF_FLOWS[f"{field}s"]) for field in ("verdict", "kind", "node", "reason")}
    rest["service"] = random.choice(("", "shop/db", "shop/web"))
    rest["icmp_error"] = random.choice((0, 3))
    return flow(number, tcp_flags=random.choice((2, 18)), is_reply=random.random() < 0.5, **ends, **rest)


def some_filters(random: Random, least: int) -> tuple[FlowFilter, ...]:
    def choose(fields: dict[str, list[Any]]) -> dict[str, Any]:
        return {field: (*random.choices(values, k=2),) for field, values in fields.items() if random.random() < 0.1}

    def end() -> PeerFilter:
        return PeerFilter(**choose(OF_PEERS))

    return tuple(
        FlowFilter(end(), end(), end(), is_reply=random.choice((None, None, True, False)), **choose(OF_FLOWS))
        for _ in range(random.randrange(least, 3))
    )


@pytest.mark.parametrize("is_all_pushed_down", [True, False])
def test_flow_archive_search_matches_in_memory_filter(
    monkeypatch: pytest.MonkeyPatch, is_all_pushed_down: bool
) -> None:
    monkeypatch.setattr(search, "FIRST_WINDOW", 2)
    if not is_all_pushed_down:  # as when somebody adds a filter
        monkeypatch.setattr(pushdown, "_CONTEXT_FIELDS", ("verdicts",))
        monkeypatch.setattr(pushdown, "_PEER_FIELDS", ("pods",))
    random, sizes = Random(1), set()
    flows = [some_flow(random, number) for number in range(120)]
    with in_memory(random.sample(flows, len(flows))) as sql:
        for _ in range(150):
            wanted = ObserveFlows(
                some_filters(random, 1),
                random.choice(((), (NodeName("node2"),))),
                required=tuple(some_filters(random, 0) for _ in range(random.randrange(2))),
                excluded=some_filters(random, 0),
                records_seconds=random.choice((0, 1)),
            )
            first, last, step = random.randrange(30), random.randrange(90, 120), random.choice((1, -1))
            request = RecallFlows(
                wanted, random.choice((7, 500)), flows[first].time_ns, flows[last].time_ns, 0, step > 0
            )
            expected = [
                each
                for each in filter(Selection(wanted).matches, flows[first : last + 1])
                if each.node in (wanted.nodes or each.node) and (wanted.records_seconds or each.kind != FlowKind.RECORD)
            ]
            found = pages(sql, request)
            assert joined(found) == expected[::step], request
            assert all(len(page.flows) <= request.last for page in found)
            sizes.add(len(expected))
    assert len(sizes) > 20, "the queries differ"


def test_every_flow_field_round_trips_through_archive() -> None:
    values: dict[str, Any] = {"direction": Direction.INGRESS, "totals": Totals(1, 2**64 - 1, 3, 4, 5, True)}
    values |= {"source": "fd00::1", "destination": "fd00::2", "bytes": 1 << 48, "names_expired_ns": NOW}
    values |= {"match": PolicyMatch.L3_L4, "egress": EgressVerdict("a/b", PolicyMatch.ALL, ("a/c",), True, True)}
    values["dns"] = DnsDetails("a.test", "A", 1, ("::1",), ("b.test",), ("A",), 2, 3, True)
    values["http"] = HttpDetails("https", "GET", "a", "/b", "c", "HTTP/2", 200, 9, (("d", "e"),), "f", True)
    for number, field in enumerate(msgspec.structs.fields(Flow)[4:], start=1):
        by_type = {int: number, bool: True, str: f"'\"\0ü{number}", tuple[str, ...]: (str(number), "\\")}
        values[field.name] = values.get(field.name) or by_type[field.type]
    exclusive = dict.fromkeys(("totals", "dns", "http"))
    flows = [flow(at, **values | exclusive | {name: values[name]}) for at, name in enumerate(exclusive, 1)]
    flows.append(flow(4, sequence=2**64 - 1))
    with in_memory(flows) as sql:
        assert joined(pages(sql, replace(ALL, wanted=ALL.wanted.with_layer7()))) == flows


@pytest.mark.parametrize(
    "wanted",
    [
        ObserveFlows((FlowFilter(either=PeerFilter(ports=(22,))),)),
        ObserveFlows((FlowFilter(source=PeerFilter(labels=("rare",))),)),
        ObserveFlows(excluded=(FlowFilter(protocols=(6,)),)),
    ],
)
def test_flow_search_does_not_decode_non_matching_flows(wanted: ObserveFlows) -> None:
    rare = flow(50, source_port=22, source_labels=("k8s:rare=",), protocol="udp")
    with in_memory([*map(flow, range(50)), rare]) as sql:
        sql.execute("UPDATE flows SET numbers = 'unreadable' WHERE source_port != 22")
        assert joined(pages(sql, replace(ALL, wanted=wanted))) == [rare]


@pytest.mark.parametrize("step", [1, -1])
def test_flow_search_pages_fit_message_size_limit_when_all_timestamps_are_equal(step: int) -> None:
    flows = bulky(range(1200), time_ns=NOW)
    with in_memory(flows) as sql:
        found = pages(sql, replace(ALL, since_ns=NOW, until_ns=NOW, oldest_first=step > 0))
    assert joined(found) == flows[::step]
    assert max(len(msgspec.json.encode(page)) for page in found) < 270_000


def test_flow_search_keeps_same_timestamp_flows_of_two_nodes_on_one_page() -> None:
    flows = [flow(1), flow(2), flow(2, node="node2"), flow(3)]
    with in_memory(flows) as sql:
        assert [[*page.flows] for page in pages(sql, replace(ALL, last=2))] == [flows[:1], flows[1:3], flows[3:]]


def test_flow_archive_page_cursor_works_on_another_replica() -> None:
    flows = [*map(flow, range(10))]
    with in_memory(flows) as one, in_memory(reversed(flows[2:])) as other:
        first = Search(one, replace(ALL, last=4)).page()
        assert joined([first, *pages(other, replace(ALL, before=first.next))]) == flows


def test_slow_flow_search_returns_empty_page_with_cursor_to_resume(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "FIRST_WINDOW", 8)
    rare, wanted = flow(99, source_port=22), ObserveFlows((FlowFilter(PeerFilter(ports=(22,))),))
    with in_memory([*map(flow, range(99)), rare]) as sql:
        found = pages(sql, replace(ALL, wanted=wanted), count().__next__)
    assert (found[0].flows, joined(found)) == ((), [rare])


def test_too_expensive_flow_search_filters_are_rejected() -> None:
    wanted = ObserveFlows((FlowFilter(PeerFilter(labels=("slow",))),))
    with in_memory(bulky(range(10))) as sql, pytest.raises(Refused, match="the search timed out after 4 s"):
        pages(sql, replace(ALL, wanted=wanted), count().__next__)


def test_flow_search_filter_over_512_values_is_rejected() -> None:
    wanted = ObserveFlows((FlowFilter(PeerFilter(pods=("shop/web",) * 600)),))
    with in_memory([]) as sql, pytest.raises(Refused, match="more than the limit of 512"):
        pages(sql, replace(ALL, wanted=wanted))


def test_flow_search_works_with_more_filters_than_sql_pushdown_limit() -> None:
    wanted = ObserveFlows(tuple(FlowFilter(PeerFilter(ports=(port,))) for port in range(1, 250)))
    with in_memory([flow(1), flow(2, source_port=80)]) as sql:
        assert joined(pages(sql, replace(ALL, wanted=wanted))) == [flow(2, source_port=80)]


@pytest.mark.parametrize(
    ("fields", "found"),
    [
        ({"since_ns": -(2**70), "until_ns": 2**70}, 1),
        ({"since_ns": 2**70}, 0),
        ({"before": 2**70}, 0),
        ({"last": -1}, 0),
    ],
)
def test_flow_search_tolerates_extreme_numeric_parameters(fields: dict[str, int], found: int) -> None:
    with in_memory([flow(1)]) as sql:
        assert len(joined(pages(sql, replace(ALL, **fields)))) == found


def test_invalid_flow_search_filter_is_named_in_error() -> None:
    with in_memory([]) as sql, pytest.raises(Refused, match="nowhere"):
        pages(sql, replace(ALL, wanted=ObserveFlows((FlowFilter(PeerFilter(prefixes=("nowhere",))),))))
