"""Tests sending aggregated flows to the recorder: new flows within a second, counters periodically,
and no batch counted twice.
"""

import asyncio
from random import Random

from cilia.contracts.flows import RecordFlows
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.kernel.datapath.clock import UnixClock
from cilia.runtime.errors import Refused, Unavailable
from services.agent.core.flows.aggregation import DistinctFlows
from services.agent.core.flows.export import BATCH_FLOWS, REFRESH_SECONDS, FlowExport
from services.agent.core.flows.naming import event_to_flow
from tests.fakes.clock import in_fake_time, now
from tests.unit.agent.core.flows.test_naming import NAMES, event
from tests.unit.agent.scripted_bus import ScriptedBus

AWAY = Unavailable("recorder", "no answer")


class Setting:
    """An export, its flows and its recorder."""

    def __init__(self, limit: int = 2000) -> None:
        self.bus = ScriptedBus(recorder_record=lambda _: Empty())
        self.flows = DistinctFlows(limit, lambda *_: ())
        self.export = FlowExport(self.bus.as_bus(), NodeName("node1"), self.flows, random=Random(7), clock=now)

    def see(self, *ports: int) -> None:
        for port in ports:
            which = event()._replace(port=(40_000, port))
            self.flows.add(which, event_to_flow(which, NodeName("node1"), UnixClock(0), NAMES))

    def batches(self) -> list[RecordFlows]:
        return [message for _, message in self.bus.asked]


@in_fake_time
async def test_new_flow_is_reported_within_about_a_second() -> None:
    setting = Setting()
    running = asyncio.create_task(setting.export.run())
    await asyncio.sleep(3)
    assert setting.batches() == []
    setting.see(80)
    await asyncio.sleep(1.3)
    (batch,) = setting.batches()
    assert [(flow.port, flow.count) for flow in batch.flows] == [(80, 1)]
    running.cancel()


@in_fake_time
async def test_counters_of_known_flows_are_exported_only_periodically() -> None:
    setting = Setting()
    running = asyncio.create_task(setting.export.run())
    setting.see(80)
    await asyncio.sleep(2)
    setting.see(80, 80)
    await asyncio.sleep(REFRESH_SECONDS / 2)
    assert len(setting.batches()) == 1
    await asyncio.sleep(REFRESH_SECONDS)
    assert [flow.count for batch in setting.batches() for flow in batch.flows] == [1, 2]
    running.cancel()


@in_fake_time
async def test_idle_flow_exporter_sends_no_batches() -> None:
    setting = Setting()
    running = asyncio.create_task(setting.export.run())
    setting.see(80)
    await asyncio.sleep(100)
    assert len(setting.batches()) == 1
    running.cancel()


@in_fake_time
async def test_flow_batch_is_resent_with_same_id_until_acknowledged() -> None:
    setting = Setting()
    answers = iter([AWAY, Refused(Problem(ProblemCode.BUSY, "later")), AWAY])
    setting.bus.answers["recorder.record"] = lambda _: next(answers, Empty())
    running = asyncio.create_task(setting.export.run())
    setting.see(80)
    await asyncio.sleep(12)
    batches = setting.batches()
    assert batches == [batches[0]] * 4
    setting.see(81)
    await asyncio.sleep(2)
    assert setting.batches()[-1].batch != batches[0].batch
    assert [flow.port for flow in setting.batches()[-1].flows] == [81]
    running.cancel()


@in_fake_time
async def test_flows_accumulate_during_recorder_outage_and_are_sent_later() -> None:
    setting = Setting()
    setting.bus.answers["recorder.record"] = lambda _: AWAY
    running = asyncio.create_task(setting.export.run())
    setting.see(80)
    await asyncio.sleep(2)
    setting.see(*[81] * 50)
    await asyncio.sleep(60)
    assert {batch.batch for batch in setting.batches()} == {setting.batches()[0].batch}
    setting.bus.answers["recorder.record"] = lambda _: Empty()
    await asyncio.sleep(8)
    assert [(flow.port, flow.count) for flow in setting.batches()[-1].flows] == [(81, 50)]
    running.cancel()


@in_fake_time
async def test_aggregated_flows_over_batch_limit_are_sent_in_next_batch() -> None:
    setting = Setting()
    running = asyncio.create_task(setting.export.run())
    setting.see(*range(1, BATCH_FLOWS + 101))
    await asyncio.sleep(2.5)
    assert [len(batch.flows) for batch in setting.batches()] == [BATCH_FLOWS, 100]
    assert len({batch.batch for batch in setting.batches()}) == 2
    running.cancel()


@in_fake_time
async def test_large_periodic_flow_export_is_split_into_batches() -> None:
    setting = Setting()
    running = asyncio.create_task(setting.export.run())
    ports = range(1, BATCH_FLOWS + 101)
    setting.see(*ports)
    await asyncio.sleep(3)
    setting.see(*ports)
    await asyncio.sleep(REFRESH_SECONDS + 3)
    told = [flow.count for batch in setting.batches() for flow in batch.flows]
    assert sum(told) == 2 * len(ports)
    running.cancel()


@in_fake_time
async def test_flows_evicted_before_export_are_reported_as_lost() -> None:
    setting = Setting(limit=10)
    running = asyncio.create_task(setting.export.run())
    setting.see(*range(1, 31))
    await asyncio.sleep(2)
    (batch,) = setting.batches()
    assert (len(batch.flows), batch.lost) == (10, 20)
    running.cancel()


@in_fake_time
async def test_flow_batch_ids_differ_between_agents() -> None:
    one, other = Setting(), Setting()
    for setting in (one, other):
        setting.see(80)
    first, second = one.export.next_batch(), other.export.next_batch()
    assert first is not None
    assert second is not None
    assert first.batch != second.batch
