"""Tests flow subscriptions: renewal, filters, rate limits and reports of lost flows."""

import asyncio
import json

from cilia.abi.structs import Event
from cilia.contracts.flow_events import FlowBatch, FlowFilter, FlowVerdict, ObserveFlows
from cilia.contracts.ids import NodeName
from cilia.flows.observation import announce_filters, decode_batch, encode_batch
from services.agent.core.flows.observers import MAX_NAMED_STREAMS, MAX_STREAMS, Observers
from services.agent.core.flows.stream import FILL_SECONDS
from tests.fakes.bus import Broker
from tests.fakes.clock import end, in_fake_time, now, settle
from tests.unit.agent.core.flows.test_naming import event, named

NODE = NodeName("node1")
DROPS = ObserveFlows((FlowFilter(verdicts=(FlowVerdict.DROPPED,)),))


class Setting:
    """Observers of a node, whose time and losses the test tells."""

    def __init__(self) -> None:
        self.now, self.unshown = 0.0, (100, 7)
        self.observers = Observers(Broker().bus(), NODE, lambda: self.unshown, lambda: self.now)

    def see(self, *events: Event) -> dict[str, FlowBatch]:
        for each in events:
            for stream in self.observers.streams().values():
                stream.offer([named(each)])
        return dict(self.observers.take_batches())


def test_flow_subscribers_with_equal_filters_share_one_stream() -> None:
    setting = Setting()
    for wanted in (DROPS, ObserveFlows(), DROPS):
        setting.observers.subscribe(wanted)
    batches = setting.see(event(), event(2))
    assert {stream: len(batch.flows) for stream, batch in batches.items()} == {
        DROPS.stream: 1,
        ObserveFlows().stream: 2,
    }
    assert setting.see() == {}


def test_agent_ignores_flow_subscriptions_that_expired_or_target_other_nodes() -> None:
    setting = Setting()
    setting.observers.subscribe(DROPS)
    setting.observers.subscribe(ObserveFlows(nodes=(NodeName("node2"),)))
    assert list(setting.observers.streams()) == [DROPS.stream]
    setting.now = 4.0
    setting.observers.subscribe(DROPS)
    setting.now = 8.0
    assert setting.see(event(2))
    setting.now = 10.0
    assert not setting.observers.streams()


def test_flow_batch_reports_rate_limited_and_lost_flow_counts() -> None:
    setting = Setting()
    setting.observers.subscribe(ObserveFlows(rate=2))
    (batch,) = setting.see(*[event()] * 5).values()
    assert (len(batch.flows), batch.skipped, batch.lost, batch.limited) == (2, 3, 0, 0)
    setting.now, setting.unshown = 1.0, (103, 11)
    (batch,) = setting.see().values()
    assert (len(batch.flows), batch.lost, batch.limited) == (0, 3, 4)
    (batch,) = setting.see(*[event()] * 2).values()
    assert (len(batch.flows), batch.skipped, batch.lost) == (2, 0, 0)


def test_agent_limits_number_of_concurrent_flow_streams() -> None:
    setting = Setting()
    for number in range(MAX_STREAMS + 3):
        setting.observers.subscribe(ObserveFlows((FlowFilter(protocols=(number,)),)))
    assert len(setting.observers.streams()) == MAX_STREAMS


@in_fake_time
async def test_newly_started_agent_discovers_existing_flow_subscriber() -> None:
    broker = Broker()
    announcing = asyncio.create_task(announce_filters(broker.bus(), lambda: DROPS))
    await asyncio.sleep(10)
    observers = Observers(broker.bus(), NODE, lambda: (0, 0), now)
    running = asyncio.create_task(observers.run())
    await settle()
    other = broker.bus()
    await other.publish(other.subjects.observe(), b'{"filters": [{"source": {"prefixes": ["nowhere"]}}]}')
    await other.publish(other.subjects.observe(), b"no announcement")
    await other.publish(other.subjects.observe(), b'{"rate": 1%s}' % (b"0" * 400))
    await other.publish(other.subjects.observe(), b'{"excluded": [%s{}]}' % (b"{}," * 600))
    await other.publish(
        other.subjects.observe(), b'{"filters": [{"source": {"labels": ["a=%s("]}}]}' % (b" " * 250_000)
    )
    assert not observers.streams()
    await asyncio.sleep(1)
    assert list(observers.streams()) == [DROPS.stream]
    await end(announcing)
    await asyncio.sleep(DROPS.seconds + 1)
    assert not observers.streams()
    await end(running)


def test_only_large_flow_batches_are_compressed() -> None:
    small, large = (FlowBatch(NODE, (named(event()),) * count) for count in (1, 200))
    assert encode_batch(small).startswith(b"{")
    assert len(encode_batch(large)) < 200 * 50
    assert [decode_batch(encode_batch(each)) for each in (small, large)] == [small, large]


def test_named_flow_stream_keeps_its_filters_and_leaves_capacity_for_shared_streams() -> None:
    setting = Setting()
    for number in range(MAX_NAMED_STREAMS + 1):
        setting.observers.subscribe(ObserveFlows(DROPS.filters, name=str(number)))
    setting.observers.subscribe(ObserveFlows(name="0"))
    setting.observers.subscribe(ObserveFlows())
    refusals = setting.see()
    assert "in use with other filters" in refusals["json-0"].problem
    assert "named streams already" in refusals[f"json-{MAX_NAMED_STREAMS}"].problem
    batches = setting.see(event(), event(2))
    assert [len(batches[name].flows) for name in ("json-0", ObserveFlows().stream)] == [1, 2]


@in_fake_time
async def test_agent_reports_invalid_filters_only_on_streams_whose_name_is_one_subject_token() -> None:
    bus = Broker().bus()
    observers = Observers(bus, NODE, lambda: (0, 0), now)
    running = asyncio.create_task(observers.run())
    await settle()
    requests = [{"name": name} for name in ("a.b", ">", "*", "a b", "a\n")]
    for request in (*requests, {"name": "mine", "filters": [{"verdicts": ["lost"]}]}):
        await bus.publish(bus.subjects.observe(), json.dumps(request).encode())
    await settle()
    ((stream, batch),) = observers.take_batches()
    assert (stream, batch.is_refused, observers.streams()) == ("json-mine", True, {})
    assert "filters[0].verdicts[0]" in batch.problem
    await end(running)


def test_flow_stream_has_columns_only_while_all_its_observers_accept_them() -> None:
    setting, batch = Setting(), FlowBatch(NODE, (named(event()),) * 200)

    def renew_and_encode(**fields: str) -> bytes:
        setting.observers.subscribe(wanted := ObserveFlows(accepts_columns=True, **fields))
        return setting.observers.encode(wanted.stream, batch)

    columns = encode_batch(batch, allows_columns=True)
    assert renew_and_encode() == columns != encode_batch(batch)
    setting.observers.subscribe(ObserveFlows(seconds=8))
    setting.observers.subscribe(ObserveFlows(seconds=1))
    for setting.now in (0.0, 4.0, 8.0):
        assert renew_and_encode() == encode_batch(batch)
    setting.now = 9.0
    assert renew_and_encode() == columns
    assert len(json.loads(renew_and_encode(name="mine"))["flows"]) == 200


def test_flow_batch_with_room_waits_only_briefly_for_more_events() -> None:
    setting = Setting()
    setting.observers.subscribe(DROPS)
    setting.observers.streams()[DROPS.stream].offer([named(event(2))])
    assert setting.observers.take_batches(expects_more=True) == []
    setting.now = FILL_SECONDS
    assert [len(batch.flows) for _, batch in setting.observers.take_batches(expects_more=True)] == [1]
