"""Tests the drift loop: it runs checks in turn, pauses after slow ones, survives errors and reports
drift.
"""

import asyncio
import errno
from typing import cast

import msgspec
import pytest

from cilia.bus import Bus
from cilia.contracts.drift import ForeignChange
from cilia.contracts.ids import NodeName
from cilia.contracts.subjects import Subjects
from cilia.kernel.datapath.errors import MapError
from cilia.runtime.errors import Unavailable
from services.agent.base.datapath.drift.loop import DriftLoop, differences, read_between_writes
from services.agent.base.datapath.drift.reporter import MAX_REPORTED, QUEUE_SIZE, Drift, DriftReporter
from tests.unit.agent.loops import running, until

NODE = NodeName("node1")


class ScriptedBus:
    """Bus that is away for as many messages as told."""

    def __init__(self) -> None:
        self.subjects = Subjects("test")
        self.published: list[tuple[str, ForeignChange]] = []
        self.refusals = 0

    async def publish(self, subject: str, payload: bytes) -> None:
        if self.refusals:
            self.refusals -= 1
            raise Unavailable("bus", "no connection")
        self.published.append((subject, msgspec.json.decode(payload, type=ForeignChange)))


def reporter_on(bus: ScriptedBus) -> DriftReporter:
    return DriftReporter(cast(Bus, bus), NODE, unix_ns=lambda: 1_000)


async def test_datapath_drift_is_reported_in_status_and_on_nats(caplog: pytest.LogCaptureFixture) -> None:
    bus = ScriptedBus()
    reporter = reporter_on(bus)

    async def look() -> list[Drift]:
        return [Drift("ipcache", ("a was 1, not 2", "b was missing, not 3")), Drift("policy of slot 3", ())]

    await DriftLoop({"ipcache": look}, reporter, seconds=5.0).check_drift()
    assert (reporter.counters.looks, reporter.counters.foreign) == (1, 2)
    assert reporter.last == "ipcache: a was 1, not 2"
    assert "repaired an external change to the ipcache: a was 1, not 2; b was missing, not 3" in caplog.text
    async with running(reporter.run):
        await until(lambda: bool(bus.published))
    ((subject, change),) = bus.published
    assert subject == "cilia.v1.test.drift.node1"
    assert change == ForeignChange(NODE, 1_000, "ipcache", ("a was 1, not 2", "b was missing, not 3"), 2)


async def test_drift_report_counts_all_differences_even_if_list_is_truncated() -> None:
    bus = ScriptedBus()
    reporter = reporter_on(bus)
    reporter.report(Drift("ipcache", tuple(map(str, range(100)))))
    async with running(reporter.run):
        await until(lambda: bool(bus.published))
    assert (bus.published[0][1].count, len(bus.published[0][1].found)) == (100, MAX_REPORTED)


async def test_drift_reports_resume_after_nats_outage() -> None:
    bus = ScriptedBus()
    bus.refusals = 1
    reporter = reporter_on(bus)
    reporter.report(Drift("ipcache", ("first",)))
    reporter.report(Drift("ipcache", ("second",)))
    async with running(reporter.run):
        await until(lambda: bool(bus.published))
    assert [change.found for _, change in bus.published] == [("second",)]


def test_drift_report_queue_is_bounded_and_overflow_is_counted() -> None:
    reporter = reporter_on(ScriptedBus())
    for number in range(QUEUE_SIZE + 10):
        reporter.report(Drift("ipcache", (str(number),)))
    assert reporter.counters.foreign == QUEUE_SIZE + 10
    assert reporter.last == f"ipcache: {QUEUE_SIZE + 9}"


async def test_repeatedly_failing_drift_check_is_error_until_it_succeeds() -> None:
    outcomes = [OSError(errno.ENOMEM, "no memory"), OSError(errno.ENOMEM, "no memory"), None]

    async def look() -> list[Drift]:
        if error := outcomes.pop(0):
            raise error
        return []

    loop, seen = DriftLoop({"programs": look}, reporter_on(ScriptedBus()), seconds=5.0), []
    while outcomes:
        await loop.check_drift()
        seen.append(list(loop.errors.values()))
    assert seen == [[], ["failed to check and repair the programs: [Errno 12] no memory"], []]


async def test_failed_drift_check_is_logged_and_other_checks_run(caplog: pytest.LogCaptureFixture) -> None:
    reporter, seen = reporter_on(ScriptedBus()), list[str]()

    async def refused() -> list[Drift]:
        raise MapError("cilia_ipcache", "read", errno.EPERM)

    async def no_device() -> list[Drift]:
        raise OSError(errno.ENODEV, "No such device")

    async def fine() -> list[Drift]:
        seen.append("fine")
        return []

    await DriftLoop({"ipcache": refused, "programs": no_device, "endpoints": fine}, reporter, seconds=5.0).check_drift()
    assert seen == ["fine"]
    assert "failed to check the ipcache for external changes" in caplog.text
    assert "failed to check the programs for external changes" in caplog.text


@pytest.mark.parametrize(
    ("length", "found", "rest"),
    [(0.5, (), 30), (4, (), 40), (0.1, ("a",), 5)],
)
async def test_drift_check_interval_grows_after_slow_check_and_shrinks_after_drift(
    length: float, found: tuple[str, ...], rest: float
) -> None:
    pauses, now = list[float](), [0.0]
    done = asyncio.Event()

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 2:
            done.set()
            await asyncio.Event().wait()

    async def look() -> list[Drift]:
        now[0] += length
        return [Drift("x", found)]

    loop = DriftLoop(
        {"x": look},
        reporter_on(ScriptedBus()),
        seconds=30,
        clock=lambda: now[0],
        sleep=sleep,
    )
    async with running(loop.run), asyncio.timeout(30):
        await done.wait()
    assert pauses == [30, rest]


async def test_drift_check_read_is_retried_until_no_concurrent_write_occurs() -> None:
    writes, reads = [0], [0]

    async def read() -> int:
        reads[0] += 1
        writes[0] += reads[0] < 3
        return reads[0]

    assert await read_between_writes(read, lambda: writes[0]) == 3


async def test_drift_check_read_gives_up_under_continuous_writes() -> None:
    writes = [0]

    async def read() -> str:
        writes[0] += 1
        return "never mind"

    assert await read_between_writes(read, lambda: writes[0]) is None


def test_drift_report_includes_expected_and_actual_values() -> None:
    assert differences({"a": 1, "b": 2, "c": 3}, {"a": 1, "b": 5, "d": 6}) == {
        "b": (2, 5),
        "c": (3, None),
        "d": (None, 6),
    }
