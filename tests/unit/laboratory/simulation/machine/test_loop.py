"""Tests the simulation's event loop: virtual time, order within a process, and seeded
interleaving.
"""

import asyncio

import pytest

from laboratory.simulation.machine.loop import START_SECONDS, Stalled
from tests.unit.laboratory.simulation.machine.place import Place


def interleaving(seed: int) -> list[tuple[str, int]]:
    """Return the steps of three processes that do nothing but steps."""
    place, steps = Place(seed), list[tuple[str, int]]()

    async def walk(name: str) -> None:
        for number in range(5):
            steps.append((name, number))
            await asyncio.sleep(0)

    async def history() -> None:
        for name in "abc":
            place.start(name, lambda name=name: walk(name))  # type: ignore[misc]
        await asyncio.sleep(1)

    place.run(history())
    return steps


def test_simulation_seed_determines_task_interleaving() -> None:
    assert interleaving(1) == interleaving(1)
    assert len({tuple(interleaving(seed)) for seed in range(10)}) > 5


def test_simulated_event_loop_keeps_callback_order_within_each_process() -> None:
    for seed in range(10):
        steps = interleaving(seed)
        assert [number for name, number in steps if name == "a"] == list(range(5))


@pytest.mark.parametrize("seconds", [0.0, 1e-9, 1.0, 1e6])
def test_simulated_timer_never_fires_early(seconds: float) -> None:
    place = Place()

    async def history() -> float:
        await asyncio.sleep(seconds)
        return place.loop.time()

    assert place.run(history()) >= START_SECONDS + seconds


def test_simultaneous_simulated_timers_fire_in_creation_order() -> None:
    place, came = Place(), list[int]()

    async def history() -> None:
        for number in range(10):
            place.loop.call_at(START_SECONDS + 1, came.append, number)
        await asyncio.sleep(2)

    place.run(history())
    assert came == list(range(10))


def test_simulated_event_loop_raises_error_on_deadlock() -> None:
    with pytest.raises(Stalled):
        Place().run(asyncio.Event().wait())


def test_simulated_thread_runs_instantly_but_delivers_result_later() -> None:
    place = Place()

    async def history() -> float:
        worked: float = await asyncio.to_thread(place.loop.time)
        with pytest.raises(ZeroDivisionError):
            await asyncio.to_thread(lambda: 1 // 0)
        return worked

    assert START_SECONDS == place.run(history()) < place.loop.time()
