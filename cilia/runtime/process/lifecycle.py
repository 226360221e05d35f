"""Supervises a component's long-running asyncio tasks (*loops*), and stops them on a signal.

A loop runs until it is cancelled. If it fails or returns, its supervisor raises an error that
names the loop. Restarting is the normal recovery: state is reloaded from etcd, NATS, pinned maps
and netlink.
"""

import asyncio
import faulthandler
import logging
import os
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import NoReturn, Protocol, TypeVar

import uvloop

from cilia.runtime.concurrency.cancellation import CLEANUP_SECONDS, cancel_all
from cilia.runtime.configuration.config import load, settings_of
from cilia.runtime.configuration.variables import SETTINGS, describe_unknown_variables
from cilia.runtime.diagnostics.logs import LogConfig, open_logs
from cilia.runtime.errors import Failure
from cilia.runtime.process.heap import limit_gc_stalls

log = logging.getLogger(__name__)

Loop = Callable[[], Coroutine[object, object, None]]


class LoopFailed(Failure):
    """A supervised loop ended. ``__cause__`` is its exception, or None if the loop returned."""

    def __init__(self, name: str, cause: BaseException | None) -> None:
        reason = "returned, although it should run until it is cancelled" if cause is None else f"{_describe(cause)}"
        super().__init__(f"background loop {name!r} failed: {reason}")
        self.name = name
        self.__cause__ = cause


def _describe(error: BaseException) -> str:
    return str(error) if isinstance(error, Failure) else f"{type(error).__name__}: {error}"


async def supervise(loops: Mapping[str, Loop], *, stop: asyncio.Event) -> None:
    """Run ``loops`` until ``stop`` is set, then cancel them in reverse order and wait for their
    end.

    Raises:
        LoopFailed: A loop failed or returned, also while stopping. The others were cancelled first.
        asyncio.CancelledError: The caller was cancelled; so were the loops.
    """
    tasks = {asyncio.create_task(factory(), name=name): name for name, factory in loops.items()}
    stopping = asyncio.create_task(stop.wait(), name="stop")
    failures: list[LoopFailed] = []
    try:
        await asyncio.wait([*tasks, stopping], return_when=asyncio.FIRST_COMPLETED)
        failures += [_loop_failure(task, name) for task, name in tasks.items() if task.done()]
    finally:
        stopping.cancel()
        failures += await _cancel_loops(tasks)
    if failures:
        for other in failures[1:]:
            log.error("%s", other)
        raise failures[0]


async def _cancel_loops(tasks: Mapping["asyncio.Task[None]", str]) -> list[LoopFailed]:
    running = {task: name for task, name in reversed(list(tasks.items())) if not task.done()}
    await cancel_all(*running, again_seconds=CLEANUP_SECONDS)
    return [
        LoopFailed(name, task.exception())
        for task, name in running.items()
        if not task.cancelled() and task.exception() is not None
    ]


def _loop_failure(task: "asyncio.Task[None]", name: str) -> LoopFailed:
    if task.cancelled():
        return LoopFailed(name, asyncio.CancelledError("cancelled unexpectedly"))
    return LoopFailed(name, task.exception())


@asynccontextmanager
async def stop_on_signals(*signals: signal.Signals) -> AsyncIterator[asyncio.Event]:
    """Yield an event that is set by the first signal. A second signal terminates the process."""
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()

    def forget() -> None:
        for number in signals:
            loop.remove_signal_handler(number)

    def on_signal(number: signal.Signals) -> None:
        log.info("stopping on %s", number.name)
        stop.set()
        forget()

    for number in signals:
        loop.add_signal_handler(number, on_signal, number)
    try:
        yield stop
    finally:
        forget()


class ServiceConfig(Protocol):
    """The settings that the Config of every component includes."""

    @property
    def log(self) -> LogConfig:
        """Return the settings of the process's log."""
        ...


C = TypeVar("C", bound=ServiceConfig)


def run_service(
    service: str,
    config_type: type[C],
    run: Callable[[C], Awaitable[None]],
    argv: Sequence[str] | None = None,
) -> NoReturn:
    """Load the configuration, run the component on uvloop, and exit.

    The exit code is 0 after a requested stop. A :class:`~cilia.runtime.errors.Failure` is printed
    as one line on stderr, and sets the exit code. Any other exception is a bug, and keeps its
    traceback.
    """

    def run_on_uvloop(config: C) -> None:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(_await(run(config)))

    run_blocking_service(service, config_type, run_on_uvloop, argv)


def run_blocking_service(
    service: str, config_type: type[C], run: Callable[[C], None], argv: Sequence[str] | None = None
) -> NoReturn:
    """Run a component like :func:`run_service`, but without an event loop, so that it can fork."""
    faulthandler.enable(2)  # a fatal signal in a C extension would leave nothing in the log
    try:
        config = load(config_type, sys.argv[1:] if argv is None else argv, program=f"cilia-{service}")
        open_logs(config.log, service)
        for text in describe_unknown_variables(os.environ):
            log.warning("%s", text)
        _log_foreign_variables(service, config_type)
        limit_gc_stalls()
        run(config)
    except Failure as failure:
        if any(not isinstance(cause, Failure) for cause in _failure_causes(failure)):
            log.error("%s", failure, exc_info=failure)
        print(f"cilia-{service}: {failure}", file=sys.stderr, flush=True)
        sys.exit(failure.exit_code)
    sys.exit(0)


def _log_foreign_variables(service: str, config_type: object) -> None:
    """Log the environment variables of other components, which a shared environment may contain."""
    own = {setting.variable for setting in settings_of(config_type)}
    if foreign := sorted(SETTINGS.intersection(os.environ) - own):
        log.info(
            "these environment variables are settings of other components, and cilia-%s ignores them: %s",
            service,
            ", ".join(foreign),
        )


async def _await(awaitable: Awaitable[None]) -> None:
    await awaitable


def _failure_causes(error: BaseException) -> Iterable[BaseException]:
    """Yield the exceptions that ended supervised loops, outermost first.

    The cause of any other Failure is not followed, because it was expected, such as an OSError.
    """
    while isinstance(error, LoopFailed) and error.__cause__ is not None:
        error = error.__cause__
        yield error
