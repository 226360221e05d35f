"""A simulated process on its own host, which can be started, stopped, killed and frozen.

A killed process never runs again, not even its ``finally`` blocks, and its connections are reset. A
frozen process runs nothing while time passes. When it resumes, it finds all the messages and
expired timers that have queued up.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import copy_context
from signal import SIGTERM
from typing import Any, Self

from laboratory.simulation.machine.loop import OWNER, SimulatedLoop
from laboratory.simulation.machine.network import Factory, Host, Network, Stream


class Process:
    """One process; its program runs from ``start`` on."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.ready: deque[Any] = deque()
        self.is_held = self.is_listed = False
        self.host = Host(name, copy_context())
        self.host.context.run(OWNER.set, self)
        self.wall_offset = 0.0
        """Seconds by which its wall clock is ahead."""
        self._handlers: dict[int, Callable[[], object]] = {}
        self._network: Network | None = None
        self.task: asyncio.Task[object] | None = None

    def start(self, loop: SimulatedLoop, network: Network, program: Callable[[], Coroutine[Any, Any, object]]) -> Self:
        """Start a program as a task that this process owns."""
        self.join(network)
        self.task = self.host.context.run(loop.create_task, program(), name=self.name)
        return self

    def join(self, network: Network) -> None:
        """Join a network, replacing any earlier process of the same name."""
        self._network = network
        network.hosts[self.name] = self.host

    @property
    def network(self) -> Network:
        """The network on which its machine is."""
        assert self._network is not None, f"{self.name} has not started"
        return self._network

    @property
    def is_running(self) -> bool:
        """Return True if its program has neither ended nor been killed."""
        return self.task is not None and not self.task.done()

    def stop(self) -> None:
        """Send SIGTERM."""
        handler = self._handlers.get(SIGTERM)
        if handler is not None:
            self.network.loop.call_soon(handler, context=self.host.context)

    def kill(self) -> None:
        """Simulate SIGKILL. A restart needs a new ``Process`` with the same name."""
        self.is_held = True
        self.ready.clear()
        self.task = None
        self.network.loop.graves += asyncio.all_tasks(self.network.loop)
        self.network.reset(self.host)

    def freeze(self) -> None:
        """Send SIGSTOP."""
        self.is_held = True

    def thaw(self, loop: SimulatedLoop) -> None:
        """Send SIGCONT."""
        self.is_held = False
        loop.resume(self)

    # calls of the loop

    def add_signal_handler(self, number: int, callback: Callable[[], object]) -> None:
        """Install a signal handler."""
        self._handlers[number] = callback

    def remove_signal_handler(self, number: int) -> None:
        """Remove a signal handler."""
        self._handlers.pop(number, None)

    async def connect(self, host: str, port: int, factory: Factory) -> tuple[Stream, asyncio.Protocol]:
        """Connect to a listener of another process."""
        return await self.network.connect(self.host, host, port, factory)

    def listen_unix(self) -> "Listener":
        """Return a dummy Unix socket server. Simulations send their requests over NATS instead."""
        return Listener()


class Listener:
    """A dummy ``asyncio.Server`` that accepts no connections."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        """Do nothing, because there is no resource to release."""

    async def serve_forever(self) -> None:
        """Wait until cancelled."""
        await asyncio.Event().wait()

    def close(self) -> None:
        """Do nothing, because there is no resource to release."""
