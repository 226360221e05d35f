"""An asyncio event loop with virtual time, which runs all simulated processes.

Within a process, callbacks run in the order in which they were scheduled, as asyncio guarantees.
Before each callback, a seeded random generator picks the process to run, so other processes can act
at any await. A callback takes no virtual time. When all processes are idle, the clock jumps to the
next timer.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Any, Final, Protocol
from warnings import catch_warnings

START_SECONDS: Final = 1_000.0
"""Time at which a simulation begins, as a machine that has been up for some minutes."""
MAX_WORK_SECONDS: Final = 0.02
"""Maximum virtual duration of a job in an executor thread."""


class Schedulable(Protocol):
    """The interface that the loop needs from a simulated process."""

    ready: "deque[_Handle]"
    is_held: bool
    """The process is frozen or was killed."""
    is_listed: bool
    """The process is in the loop's run queue."""

    def add_signal_handler(self, number: int, callback: Callable[[], object]) -> None:
        """Install a signal handler."""
        ...

    def remove_signal_handler(self, number: int) -> None:
        """Remove a signal handler."""
        ...

    def listen_unix(self) -> Any:
        """Listen at a Unix socket."""
        ...

    async def connect(self, host: str, port: int, factory: Callable[[], asyncio.Protocol]) -> Any:
        """Connect to a listener."""
        ...


OWNER: ContextVar[Schedulable] = ContextVar("OWNER")
"""The process that owns the running code."""


class Stalled(Exception):
    """No process is runnable, and no timer is pending."""


class _Handle:
    """A scheduled callback."""

    __slots__ = ("args", "callback", "context", "is_cancelled", "time")

    def __init__(self, time: float, callback: Callable[..., object], args: tuple[Any, ...], context: Context) -> None:
        self.time = time
        self.callback = callback
        self.args = args
        self.context = context
        self.is_cancelled = False

    def cancel(self) -> None:
        """Cancel the callback."""
        self.is_cancelled = True

    def cancelled(self) -> bool:
        """Return True if it was cancelled."""
        return self.is_cancelled

    def when(self) -> float:
        """Return its time."""
        return self.time


class _Task(asyncio.Task[Any]):
    """A task whose hash is independent of its address, so that set order is reproducible."""

    numbers = count()

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._number = next(self.numbers)
        super().__init__(*args, **kwargs)

    def __hash__(self) -> int:
        return self._number


class SimulatedLoop(asyncio.BaseEventLoop):
    """The event loop of a simulation.

    Args:
        chance: Picks the process that runs next.
        world: The owner of callbacks that belong to no other process.
    """

    def __init__(self, chance: Random, world: Schedulable) -> None:
        super().__init__()
        self._chance = chance
        self._world = world
        self._now = START_SECONDS
        self._timers: list[tuple[float, int, _Handle]] = []
        self._numbers = count()
        self._runnable: list[Schedulable] = []
        self.steps = 0
        """Callbacks so far."""
        self.graves: list[asyncio.Task[Any]] = []
        """References that keep the tasks of killed processes from running ``finally`` blocks."""
        _Task.numbers = count()
        self.set_task_factory(lambda loop, coro, **context: _Task(coro, loop=loop, **context))

    def time(self) -> float:
        """Return the virtual time, in seconds."""
        return self._now

    def call_soon(self, callback: Any, *args: Any, context: Context | None = None) -> Any:  # type: ignore[override]
        """Queue a callback for the process that owns its context."""
        handle = _Handle(0.0, callback, args, copy_context() if context is None else context)
        self._add(handle)
        return handle

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def call_at(self, when: float, callback: Any, *args: Any, context: Context | None = None) -> Any:  # type: ignore[override]
        """Have a callback run at a time."""
        handle = _Handle(when, callback, args, copy_context() if context is None else context)
        heappush(self._timers, (when, next(self._numbers), handle))
        return handle

    def call_later(self, delay: float, callback: Any, *args: Any, context: Context | None = None) -> Any:  # type: ignore[override]
        """Have a callback run after a while."""
        return self.call_at(self._now + delay, callback, *args, context=context)

    def resume(self, process: Schedulable) -> None:
        """Make a process runnable if it has queued callbacks."""
        if process.ready:
            self._list(process)

    def _add(self, handle: "_Handle") -> None:
        process = handle.context.get(OWNER, self._world)
        process.ready.append(handle)
        if not (process.is_listed or process.is_held):
            self._list(process)

    def _list(self, process: Schedulable) -> None:
        if not process.is_listed:
            process.is_listed = True
            self._runnable.append(process)

    def _run_once(self) -> None:
        """Run callbacks until the loop is stopped."""
        runnable, draw = self._runnable, self._chance.random
        while not self._stopping:  # type: ignore[attr-defined]
            if not runnable:
                self._advance()
            process = runnable[int(draw() * len(runnable))] if len(runnable) > 1 else runnable[0]
            if process.ready and not process.is_held:
                handle = process.ready.popleft()
                if not handle.is_cancelled:
                    self.steps += 1
                    self._call(handle)
            if not process.ready or process.is_held:
                process.is_listed = False
                runnable.remove(process)

    def _call(self, handle: "_Handle") -> None:
        try:
            handle.context.run(handle.callback, *handle.args)
        except (SystemExit, KeyboardInterrupt):
            raise
        except BaseException as error:
            self.call_exception_handler({"message": f"a callback failed: {handle.callback}", "exception": error})

    def _advance(self) -> None:
        """Let time pass until the next timer that wasn't cancelled and whose process runs."""
        timers = self._timers
        while not self._runnable:
            if not timers:
                raise Stalled
            when, _, handle = heappop(timers)
            if not handle.is_cancelled:
                self._now = max(self._now, when)
                self._add(handle)

    # simulated system calls

    def add_signal_handler(self, sig: int, callback: Any, *args: Any) -> None:  # type: ignore[override]
        """Install a signal handler for the current process."""
        OWNER.get(self._world).add_signal_handler(sig, lambda: callback(*args))

    def remove_signal_handler(self, sig: int) -> bool:
        """Remove a signal handler of the current process."""
        OWNER.get(self._world).remove_signal_handler(sig)
        return True

    def add_reader(self, fd: Any, callback: Any, *args: Any) -> None:  # type: ignore[override]
        """Do nothing, because readers of in-memory sources also poll on a timer."""

    def remove_reader(self, fd: Any) -> bool:
        """Do nothing."""
        return True

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> "asyncio.Future[Any]":  # type: ignore[override]
        """Run a function without a thread, and deliver its result after a random delay."""
        result = self.create_future()

        def work() -> None:
            try:
                outcome, settle = func(*args), result.set_result
            except Exception as error:
                outcome, settle = error, result.set_exception
            self.call_later(self._chance.random() * MAX_WORK_SECONDS, _unless_done, result, settle, outcome)

        self.call_soon(work)
        return result

    async def create_unix_server(self, *_: Any, **__: Any) -> Any:
        """Listen at a socket of the present process."""
        return OWNER.get(self._world).listen_unix()

    async def create_connection(self, protocol_factory: Any, host: Any = None, port: Any = None, **_: Any) -> Any:
        """Connect the present process to a listener."""
        return await OWNER.get(self._world).connect(host, port, protocol_factory)

    async def shutdown_default_executor(self) -> None:
        """Do nothing: there is none."""

    def bury(self) -> None:
        """Close the loop and all unfinished tasks, and suppress their errors and warnings."""
        self.close()
        for task in {*asyncio.all_tasks(self), *self.graves}:
            task._log_destroy_pending = False  # type: ignore[attr-defined]
            with catch_warnings(action="ignore"), suppress(BaseException):
                task.get_coro().close()
        self.graves.clear()
        self._timers.clear()

    def _process_events(self, event_list: Any) -> None:
        """Do nothing: there are none."""

    def _write_to_self(self) -> None:
        """Do nothing, because there is no selector to wake."""


def _unless_done(future: "asyncio.Future[Any]", settle: Callable[[Any], None], outcome: object) -> None:
    if not future.done():
        settle(outcome)
