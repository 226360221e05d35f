"""Runs simulated processes on their own event loop and network, without a cluster."""

import asyncio
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any

from laboratory.simulation.machine.loop import SimulatedLoop
from laboratory.simulation.machine.network import Network
from laboratory.simulation.machine.process import Process

Program = Callable[[], Coroutine[Any, Any, object]]


class Place:
    """A loop whose order comes from a seed, and processes by name."""

    def __init__(self, seed: int = 1) -> None:
        self.world = Process("world")
        self.loop = SimulatedLoop(Random(seed), self.world)
        self.network = Network(self.loop, Random(seed))
        self.world.join(self.network)

    def start(self, name: str, program: Program) -> Process:
        return Process(name).start(self.loop, self.network, program)

    def run(self, history: Coroutine[Any, Any, Any]) -> Any:
        asyncio.set_event_loop(self.loop)
        try:
            return self.loop.run_until_complete(history)
        finally:
            asyncio.set_event_loop(None)
            self.network.bury()
            self.loop.bury()
