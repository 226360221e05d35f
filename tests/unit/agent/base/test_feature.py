"""Tests that a feature restarts alone, and that nothing passes it meanwhile."""

import asyncio

import pytest

from cilia.contracts.messages import Empty
from cilia.runtime.concurrency.notify import AsyncSignal, Signal
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Unavailable
from services.agent.base.feature import Feature
from services.agent.base.restarts import Restarts
from services.agent.base.subsystem import Subsystem
from tests.fakes.clock import in_fake_time, now
from tests.unit.agent.loops import running


class World:
    """A core with a table and a gate, and a feature that follows them."""

    def __init__(self):
        self.rows, self.opened, self.starts = [], [], []
        self.added = Signal(lambda: [(row,) for row in self.rows])
        self.gate = AsyncSignal()
        self.failures = 0
        self.restarts = Restarts()
        self.feature = Feature("mirror", lambda group: self.opened.append(group.add(Mirror(self))), self.restarts)

    def add(self, row):
        self.rows.append(row)
        self.added.emit(row)

    def run(self):
        return running(*self.feature.loops().values())


class Mirror(Subsystem):
    def __init__(self, world):
        self.world, self.rows, self.is_closed = world, [], False
        self.is_running, self.breaks = asyncio.Event(), asyncio.Event()
        world.added.subscribe(lambda row: self.rows.append(1 / row))
        world.gate.subscribe(self.is_running.wait)

    def loops(self):
        return {"copy": self.run}

    async def run(self):
        self.world.starts.append(now())
        if self.world.failures:
            self.world.failures -= 1
        else:
            self.is_running.set()
            await self.breaks.wait()
        raise KeyError("lost")

    def calls(self):
        async def list_rows(_):
            return self.rows

        return {"rows": (Empty, list_rows)}

    def register_metrics(self, metrics):
        metrics.gauge("rows", "rows", lambda: len(self.rows))

    def close(self):
        self.is_closed = True


@in_fake_time
async def test_failed_feature_is_rebuilt_from_current_state_and_serves_the_same_calls_and_metrics():
    world, metrics = World(), Metrics()
    (_, list_rows), _ = world.feature.calls()["rows"], world.feature.register_metrics(metrics)
    async with world.run():
        world.add(2)
        world.opened[0].breaks.set()
        await asyncio.sleep(0.1)
        world.add(4)
        old, new = world.opened
        assert (old.is_closed, old.rows, new.is_closed) == (True, [0.5], False)
        assert await list_rows(Empty()) == [0.5, 0.25]
        assert [each.numbers for each in metrics.collect()] == [[({}, 2.0)]]
        assert not [*world.restarts.errors()]
        assert [*world.restarts.warnings()] == [
            "mirror has restarted: background loop 'copy' failed: KeyError: 'lost'; the agent's log has the traceback"
        ]
        assert world.restarts.why_unproven()
        await asyncio.sleep(600)
        assert not [*world.restarts.warnings(), *world.restarts.why_unproven()]


@in_fake_time
async def test_feature_that_keeps_failing_is_an_error_and_holds_its_gate_between_attempts():
    world = World()
    world.failures = 5
    async with world.run():
        await asyncio.sleep(9)
        (error,) = world.restarts.errors()
        assert error == "mirror has restarted 5 times in a row: background loop 'copy' failed: KeyError: 'lost'"
        await world.gate.emit()
        assert (world.starts, now()) == ([0, 0, 1, 3, 8, 13], 13)
        await asyncio.sleep(30)
        assert not [*world.restarts.errors()]


@in_fake_time
async def test_row_that_breaks_a_callback_fails_only_the_feature_until_it_is_removed():
    world, seen = World(), []
    world.added.subscribe(seen.append)
    async with world.run():
        await asyncio.sleep(1)
        world.add(0)
        world.add(2)
        await asyncio.sleep(20)
        assert (seen, world.starts) == ([0, 2], [0]), "no loop runs on a part of the table"
        assert "ZeroDivisionError" in next(world.restarts.errors())
        with pytest.raises(Unavailable, match="mirror is unavailable: it has failed and is restarting"):
            await world.gate.emit()
        world.rows.remove(0)
        await asyncio.sleep(10)
        await world.gate.emit()
        assert (world.opened[-1].rows, len(world.added)) == ([0.5], 2)


@in_fake_time
async def test_wait_that_the_failure_of_a_feature_ends_does_not_succeed():
    world = World()
    waiting = asyncio.create_task(world.gate.emit())
    await asyncio.sleep(1)
    world.add(0)
    world.opened[0].is_running.set()
    with pytest.raises(Unavailable):
        await waiting
