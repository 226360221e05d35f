"""Tests how a process supervises its loops and shuts down after a failure or a signal."""

import asyncio
import os
import signal

import pytest
from msgspec import Struct

from cilia.runtime.diagnostics.logs import LogConfig
from cilia.runtime.errors import BadConfig, Unavailable
from cilia.runtime.process.lifecycle import Loop, LoopFailed, run_service, stop_on_signals, supervise


class Config(Struct, frozen=True):
    log: LogConfig = LogConfig()
    count: int = 1


async def forever() -> None:
    await asyncio.Event().wait()


async def test_failing_background_task_stops_all_other_tasks_of_process() -> None:
    ended = asyncio.Event()

    async def other() -> None:
        try:
            await forever()
        finally:
            ended.set()

    async def failing() -> None:
        await asyncio.sleep(0)
        raise ValueError("broken")

    with pytest.raises(LoopFailed, match="loop 'allocate' failed: ValueError: broken"):
        await supervise({"allocate": failing, "other": other}, stop=asyncio.Event())
    assert ended.is_set()


async def test_supervised_background_task_that_returns_counts_as_failure() -> None:
    async def returning() -> None:
        return

    with pytest.raises(LoopFailed, match="'short' failed: returned"):
        await supervise({"short": returning}, stop=asyncio.Event())


async def test_cancelling_supervisor_propagates_to_background_tasks_and_caller() -> None:
    task = asyncio.create_task(supervise({"forever": forever}, stop=asyncio.Event()))
    await asyncio.sleep(0.01)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_background_task_failure_during_shutdown_is_reported() -> None:
    async def failing_late() -> None:
        try:
            await forever()
        finally:
            raise Unavailable("etcd", "gone")

    stop = asyncio.Event()
    stop.set()
    with pytest.raises(LoopFailed, match="etcd is unavailable"):
        await supervise({"late": failing_late}, stop=stop)


async def test_signal_triggers_graceful_shutdown() -> None:
    async with stop_on_signals(signal.SIGUSR1) as stop:
        os.kill(os.getpid(), signal.SIGUSR1)
        async with asyncio.timeout(1):
            await supervise({"forever": forever}, stop=stop)


@pytest.fixture(autouse=True)
def keep_gc_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    """A component's settings for the garbage collector would slow down all later tests."""
    monkeypatch.setattr("cilia.runtime.process.lifecycle.limit_gc_stalls", lambda: None)


def test_process_exits_with_one_line_message_on_known_error(capsys: pytest.CaptureFixture[str]) -> None:
    async def run(_config: Config) -> None:
        raise Unavailable("bus", "no connection to nats://127.0.0.1:1")

    with pytest.raises(SystemExit) as exit_:
        run_service("ipam", Config, run, [])
    assert exit_.value.code == Unavailable.exit_code
    assert capsys.readouterr().err == "cilia-ipam: bus is unavailable: no connection to nats://127.0.0.1:1\n"


def test_process_exits_with_code_2_on_invalid_setting(capsys: pytest.CaptureFixture[str]) -> None:
    async def run(_config: Config) -> None:
        raise AssertionError

    with pytest.raises(SystemExit) as exit_:
        run_service("ipam", Config, run, ["--count", "many"])
    assert exit_.value.code == BadConfig.exit_code
    assert "setting 'count' = 'many' (flag --count)" in capsys.readouterr().err


async def test_background_tasks_stop_in_reverse_start_order() -> None:
    ended: list[str] = []

    def loop(name: str) -> Loop:
        async def run() -> None:
            try:
                await forever()
            finally:
                ended.append(name)

        return run

    stop = asyncio.Event()
    running = asyncio.create_task(supervise({name: loop(name) for name in ("first", "second", "last")}, stop=stop))
    await asyncio.sleep(0)
    stop.set()
    await running
    assert ended == ["last", "second", "first"]


async def test_process_exits_with_first_task_failure_and_logs_later_ones(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def failing() -> None:
        raise Unavailable("etcd", "gone")

    async def failing_as_it_is_cancelled() -> None:
        try:
            await forever()
        finally:
            raise ValueError("broken")

    with pytest.raises(LoopFailed, match="loop 'first' failed: etcd is unavailable: gone"):
        await supervise({"first": failing, "second": failing_as_it_is_cancelled}, stop=asyncio.Event())
    assert "loop 'second' failed: ValueError: broken" in caplog.text


async def test_externally_cancelled_background_task_is_failure() -> None:
    async def cancelled() -> None:
        raise asyncio.CancelledError

    with pytest.raises(LoopFailed, match="cancelled unexpectedly"):
        await supervise({"one": cancelled}, stop=asyncio.Event())


async def test_second_signal_during_graceful_shutdown_has_its_default_effect() -> None:
    async with stop_on_signals(signal.SIGUSR1) as stop:
        os.kill(os.getpid(), signal.SIGUSR1)
        async with asyncio.timeout(30):
            await stop.wait()
        assert signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL


def test_process_prints_traceback_on_crash_but_not_on_requested_stop(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async def told_to_stop(_config: Config) -> None:
        return

    with pytest.raises(SystemExit) as exit_:
        run_service("ipam", Config, told_to_stop, [])
    assert exit_.value.code == 0

    async def buggy(_config: Config) -> None:
        async def loop() -> None:
            raise KeyError("a bug")

        await supervise({"allocate": loop}, stop=asyncio.Event())

    with pytest.raises(SystemExit) as exit_:
        run_service("ipam", Config, buggy, [])
    assert exit_.value.code == 1
    errors = capsys.readouterr().err
    assert "Traceback" in errors
    assert errors.endswith("cilia-ipam: background loop 'allocate' failed: KeyError: 'a bug'\n")
