"""Tests that DNS events and names get from the ring buffers to observers, aggregated flows and
metrics.
"""

from collections.abc import Iterator
from contextlib import closing
from itertools import product

import dns.message
import dns.rrset
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from cilia.abi.enums import DnsOutcome, EventKind
from cilia.abi.structs import DnsEvent, Event
from cilia.contracts.flow_events import DnsDetails, Flow, ObserveFlows
from cilia.contracts.flows import DistinctFlow
from cilia.contracts.ids import NodeName
from cilia.flows.observation import decode_batch
from cilia.kernel.datapath.dns_cache import LearntAddress
from cilia.model.dns.message import type_text
from cilia.model.dns.quota import MAX_ADDRESSES, MAX_SIBLINGS
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.core.flows.aggregation import DistinctFlows
from services.agent.core.flows.dns_messages import read_messages
from services.agent.core.flows.export import FlowExport
from services.agent.core.flows.naming import Peer
from services.agent.core.flows.reader import (
    DNS_QUEUE_EVENTS,
    DRAIN_BATCH,
    DnsSource,
    EventReader,
    FlowSignal,
    Unreported,
)
from tests.unit.agent.core.flows.test_metrics import FLOW, shown
from tests.unit.agent.core.flows.test_naming import PlainNames, event
from tests.unit.agent.core.flows.test_reader import FakeRing
from tests.unit.agent.scripted_bus import ScriptedBus

NAME = "api.example.test"
SECOND = 10**9


class Names(PlainNames):
    def peer(self, event: Event, end: int) -> Peer:
        labels = ("reserved:world",) if event.identity[end] == 2 else ()
        return super().peer(event, end)._replace(id=event.endpoint[end], labels=labels)


def reply_to(packet: Event) -> Event:
    swapped = {field: getattr(packet, field)[::-1] for field in ("identity", "endpoint", "port")}
    return packet._replace(source=packet.destination, destination=packet.source, is_reply=1, **swapped)


def record(wire: bytes, outcome: int, *, has_rule: bool = False) -> DnsEvent:
    packet = event(EventKind.TRACE, cookie=4 * (outcome == DnsOutcome.QUERY))._replace(protocol=17, port=(40000, 53))
    is_answer, wire = outcome == DnsOutcome.ANSWER, wire[:528]
    packet = reply_to(packet) if is_answer else packet
    return DnsEvent(packet, 250 * is_answer, len(wire), outcome, has_rule, wire.ljust(528, b"x"))


def query(name: str = NAME, outcome: int = DnsOutcome.QUERY, *, has_rule: bool = False) -> DnsEvent:
    return record(dns.message.make_query(name, "A").to_wire(), outcome, has_rule=has_rule)


def answer(addresses: int = 1) -> DnsEvent:
    message = dns.message.make_response(dns.message.make_query(NAME, "A"))
    if addresses:
        message.answer.append(dns.rrset.from_text(f"{NAME}.", 7, "IN", "CNAME", "Edge.test."))
        message.answer.append(
            dns.rrset.from_text("edge.test.", 30, "IN", "A", *(f"192.0.2.{n}" for n in range(addresses)))
        )
    else:
        message.set_rcode(dns.rcode.NXDOMAIN)
    return record(message.to_wire(), DnsOutcome.ANSWER)


def syn(host: int = 1, kind: int = EventKind.VERDICT, second: int = 1) -> Event:
    address = pack_ip(ip_to_int(f"192.0.2.{host}"))
    return event(kind, direction=1)._replace(identity=(300, 2), destination=address, time_ns=second * SECOND)


class Agent:
    """A reader over fake rings. Pod 7 knows every address by the same ``names``."""

    def __init__(self, ring: FakeRing, dns_ring: FakeRing) -> None:
        self.rings = {Event: ring, DnsEvent: dns_ring}
        self.limited = 0
        self.names: dict[str, int] = {}
        self.bus, self.distinct = ScriptedBus(), DistinctFlows(1000, lambda *_: ())
        parts = (ring, self.bus.as_bus(), NodeName("node1"), Names(), Unreported(int, int))
        self.reader = EventReader(
            *parts,
            share=1,
            publishes_all=True,
            dns=DnsSource(dns_ring, self._learnt, Unreported(int, lambda: self.limited)),
        )

    def _learnt(self, endpoint: int):
        assert endpoint == 7
        return lambda address: [
            LearntAddress(name, address, 0, end * SECOND, 5, True) for name, end in self.names.items()
        ]

    async def see(self, *events: Event | DnsEvent) -> list[Flow]:
        seen: list[tuple[Event, Flow]] = []
        self.reader.sinks = FlowSignal()
        self.reader.sinks.subscribe(lambda *both: seen.extend(zip(*both, strict=True)))
        for each in events:
            self.rings[type(each)].events.append(each)
        while self.reader.drain():
            pass
        await self.reader.deliver_flows()
        for pair in seen:
            self.distinct.add(*pair)
        return [flow for _, flow in seen]

    def report(self) -> tuple[DistinctFlow, ...]:
        return self.distinct.take_unreported(1000, everything=False)[0]


@pytest.fixture
def agent() -> Iterator[Agent]:
    with closing(FakeRing()) as ring, closing(FakeRing()) as dns_ring:
        yield Agent(ring, dns_ring)


async def test_dns_flow_is_reported_before_connection_to_resolved_address(agent: Agent) -> None:
    assert [(flow.sequence, flow.dns) for flow in await agent.see(syn(), query(), answer())] == [
        (1, DnsDetails(NAME, "A")),
        (2, DnsDetails(NAME, "A", 0, ("192.0.2.0",), ("edge.test",), ("CNAME", "A"), 7, 250)),
        (3, None),
    ]


@pytest.mark.parametrize(
    ("outcome", "has_rule", "expected"),
    [
        (DnsOutcome.QUERY, False, ("trace", "forwarded", None, "", "allowed")),
        (DnsOutcome.QUERY, True, ("trace", "forwarded", "egress", "policy 4", "allowed")),
        (DnsOutcome.AUDITED, True, ("trace", "audit", "egress", "", "audited")),
        (DnsOutcome.DENIED, True, ("drop", "dropped", "egress", "", "denied")),
    ],
)
async def test_dns_query_flow_has_verdict_of_its_rule(
    agent: Agent, outcome: int, has_rule: bool, expected: tuple
) -> None:
    (flow,) = await agent.see(query(NAME, outcome, has_rule=has_rule))
    assert (flow.kind, flow.verdict, flow.direction, flow.policy, agent.report()[0].verdict) == expected


async def test_flow_of_long_dns_answer_is_marked_partial(agent: Agent) -> None:
    long, odd = await agent.see(answer(70), query("A\\027[2J.test"))
    assert (len(long.dns.ips), long.dns.is_partial, odd.dns.query) == (29, True, "a??2j.test")


@given(st.integers(0, 80), st.binary(max_size=6))
def test_malformed_dns_message_yields_printable_flow(at: int, damage: bytes) -> None:
    wire = answer().message
    (message,) = read_messages(record(wire[:at] + damage + wire[at + len(damage) :], DnsOutcome.ANSWER).pack())
    assert "".join((message.details.query, *message.details.cnames)).isprintable()


async def test_dns_flows_reach_only_subscribers_that_opt_in(agent: Agent) -> None:
    plain, asking = ObserveFlows(), ObserveFlows().with_dns()
    agent.reader.observers.subscribe(plain)
    agent.reader.observers.subscribe(asking)
    agent.limited = 5
    await agent.see(syn(), query())
    sent = {subject.rpartition(".")[2]: payload for subject, payload in agent.bus.published}
    assert [len(decode_batch(sent[each.stream]).flows) for each in (plain, asking)] == [1, 2]
    assert [decode_batch(sent[each.stream]).limited for each in (plain, asking)] == [0, 5]
    assert NAME.encode() not in sent["node1"]


async def test_dns_event_flood_leaves_queue_capacity_for_other_flow_events(agent: Agent) -> None:
    agent.rings[DnsEvent].events += [query()] * (DNS_QUEUE_EVENTS + DRAIN_BATCH)
    while agent.reader.drain():
        pass
    assert (await agent.see(syn()))[-1].dns is None
    assert (agent.reader.dropped, agent.reader.dropped_dns) == (0, DRAIN_BATCH)


async def test_failed_ip_to_dns_name_lookup_is_not_cached_for_next_flow(agent: Agent) -> None:
    assert (await agent.see(syn()))[0].destination_names == ()
    agent.names = {NAME: 9, "a.test": 9, "expired.test": 1}
    there, back, to_pod = await agent.see(syn(), reply_to(syn()), event())
    assert there.destination_names == back.source_names == ("a.test", NAME)
    assert to_pod.destination_names == ()


async def test_flow_dropped_after_dns_ttl_expiry_still_shows_dns_name(agent: Agent) -> None:
    agent.names = {NAME: 9, "older.test": 3}
    (flow,) = await agent.see(syn(kind=EventKind.DROP, second=11))
    assert (flow.expired_name, round(flow.time_ns - flow.names_expired_ns, -7)) == (NAME, 2 * SECOND)
    assert agent.report()[0].destination.names == ()


async def test_many_addresses_of_one_dns_name_aggregate_into_one_flow(agent: Agent) -> None:
    agent.names = {NAME: 9}
    await agent.see(*map(syn, range(200)))
    *single, rest = agent.report()
    assert (len(single), rest.count) == (MAX_ADDRESSES, 200 - MAX_ADDRESSES)
    assert (rest.destination.address, rest.destination.has_more_addresses) == (f"192.0.2.{MAX_ADDRESSES}", True)


async def test_dns_queries_for_random_names_aggregate_into_wildcard_flow(agent: Agent) -> None:
    await agent.see(syn(), *(query(f"n{n}.random.test") for n in range(200)), query())
    batch = FlowExport(agent.bus.as_bus(), NodeName("node1"), agent.distinct).next_batch()
    assert [flow.port for flow in batch.flows] == [80]
    assert [(each.query, each.count) for each in batch.queries[MAX_SIBLINGS:]] == [
        ("*.random.test", 200 - MAX_SIBLINGS),
        (NAME, 1),
    ]


async def test_nxdomain_response_does_not_count_already_reported_dns_query_again(agent: Agent) -> None:
    for each, expected in (
        (query(), [(1, False)]),
        (answer(0), [(0, True)]),
        (answer(0), []),
        (answer(), [(0, False)]),
    ):
        await agent.see(each)
        assert [(flow.count, flow.is_nxdomain) for flow in agent.report()] == expected
        assert not agent.distinct.has_new_flows


async def test_dns_flows_count_only_in_the_dns_metrics(agent: Agent) -> None:
    assert {*shown(*await agent.see(query(), query(NAME, DnsOutcome.DENIED), answer(2), answer(0)))} == {
        'hubble_dns_queries_total{ips_returned="0",qtypes="A",rcode=""} 1.0',
        'hubble_dns_queries_total{ips_returned="0",qtypes="A",rcode="Policy denied"} 1.0',
        'hubble_dns_responses_total{ips_returned="2",qtypes="A",rcode="No Error"} 1.0',
        'hubble_dns_responses_total{ips_returned="0",qtypes="A",rcode="Non-Existent Domain"} 1.0',
        'hubble_dns_response_types_total{qtypes="A",type="CNAME"} 1.0',
        'hubble_dns_response_types_total{qtypes="A",type="A"} 2.0',
    }


def test_dns_metric_series_count_stays_within_documented_maximum() -> None:
    types = tuple(map(type_text, (1, 2, 5, 12, 15, 16, 28, 33, 65, 999)))
    messages = [
        DnsDetails(NAME, qtype, rcode, ("::1",) * ips, (), types)
        for qtype, rcode, ips in product(types, range(8), range(11))
    ]
    kinds = (FLOW, replace(FLOW, reason="policy-denied"), replace(FLOW, is_reply=True))
    assert len(shown(*(replace(flow, dns=each) for flow, each in product(kinds, messages)))) == 234
