"""Writes flows to the Hubble export file, and counts the flows that are lost.

Flows wait in a queue of limited size, and are encoded in short batches. A separate thread writes
them, so a slow or hung disk does not delay the rest of the agent.
"""

import asyncio
import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from cilia.contracts.flow_events import Flow
from cilia.flows.relay.notifications import LossCause
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.diagnostics.recent import RECENT_SECONDS

log = logging.getLogger(__name__)

QUEUE_FLOWS: Final = 16_384
"""Maximum number of queued flows, about 8 MB."""
TIME_SLICE_SECONDS: Final = 0.01
"""CPU time for encoding one batch."""
RETRY_SECONDS: Final = 5.0
"""Interval of attempts after a failure while there are no flows; a slower write counts as hung."""
FLUSH_SECONDS: Final = 0.5
"""Time for writing the queue when the agent stops."""


@dataclass(slots=True)
class ExportCounters:
    """Counters of the export."""

    written: int = counter("events written to the export file")
    failed: int = counter("events lost because the export file could not be written")
    dropped: int = counter("flows lost before the export's filters because its queue was full")


class CpuBudget:
    """A fraction of the event loop's time, which all exports share."""

    def __init__(self, share: float) -> None:
        self._share = share
        self._paid_until = 0.0

    def spend(self, seconds: float) -> float:
        """Record work that has just ended, and return how long its export must pause."""
        now = time.monotonic()
        self._paid_until = max(self._paid_until, now - seconds) + seconds / self._share
        return max(0.0, self._paid_until - now)


class ExportWriter:
    """Queue and loop of the export. ``add`` is the sink, and the supervisor runs ``run``.

    Args:
        append: Writes and removes lines, or raises OSError. It may block.
        encode_loss: Returns the line that reports a number of lost events.
        unshown: Returns how many events were lost, and how many rate-limited, before the export.
        budget: Limits the time for encoding.
        totals: Counters of all exports, which rise together with its own.
    """

    def __init__(
        self,
        name: str,
        append: Callable[[deque[bytes]], None],
        *,
        encode: Callable[[Flow], list[bytes]],
        encode_loss: Callable[[LossCause, int], bytes],
        unshown: Callable[[], tuple[int, int]],
        budget: CpuBudget,
        totals: ExportCounters | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._name = name
        self._append = append
        self._encode = encode
        self._encode_loss = encode_loss
        self._unshown = unshown
        self._budget = budget
        self._clock = clock
        self._queue = deque[Flow]()
        self._has_flows = asyncio.Event()
        self._writing: asyncio.Future[None] | None = None
        self._write_began = 0.0
        self._warn_until = 0.0
        self._error = ""
        self.counters = ExportCounters()
        self._totals = totals or ExportCounters()
        self._reported = self._count_lost_events()

    def add(self, _events: object, flows: Sequence[Flow]) -> None:
        """Queue flows, and count those that do not fit."""
        space = QUEUE_FLOWS - len(self._queue)
        self._queue.extend(flows[:space])
        self._has_flows.set()
        if len(flows) > space:
            for each in (self.counters, self._totals):
                each.dropped += len(flows) - space
            self._warn_until = self._clock() + RECENT_SECONDS

    def warning(self) -> str:
        """Return the current failure or a recent loss; empty if there is neither."""
        now, lost = self._clock(), self.counters
        is_hung = self._writing and not self._writing.done() and now - self._write_began > RETRY_SECONDS
        problems = [f"a write has been blocked for {now - self._write_began:.0f} s" if is_hung else self._error]
        if lost.failed and now < self._warn_until:
            problems.append(f"events lost in failed writes: {lost.failed}")
        if lost.dropped and now < self._warn_until:
            problems.append(
                f"flows lost in the full export queue: {lost.dropped}; narrow the export filters or raise event_share"
            )
        return f"flow export to {self._name}: {'; '.join(filter(None, problems))}" if any(problems) else ""

    async def run(self) -> None:
        """Write flows until cancelled, and then those that are still queued."""
        try:
            await self._write([])  # a bad path shows before the first flow
            while True:
                if not self._queue:
                    self._has_flows.clear()
                    with suppress(TimeoutError):
                        async with asyncio.timeout(RETRY_SECONDS if self._error else None):
                            await self._has_flows.wait()
                lines, seconds = self._encode_batch()
                pause_seconds = self._budget.spend(seconds)
                if lines or self._error or self._count_lost_events() != self._reported:
                    await self._write(lines)
                await asyncio.sleep(pause_seconds)
        except asyncio.CancelledError:
            await self._flush()
            raise

    async def _flush(self) -> None:
        try:
            async with asyncio.timeout(FLUSH_SECONDS):
                if self._writing:
                    await asyncio.wait([self._writing])
                while self._queue:
                    await self._write(self._encode_batch()[0])
        except TimeoutError:
            self._totals.dropped += len(self._queue)
            log.warning("failed to export the last %d flows to %s before stopping", len(self._queue), self._name)

    def _encode_batch(self) -> tuple[list[bytes], float]:
        """Encode one batch of queued flows. Return their lines and the CPU time that this took."""
        began, lines = time.thread_time(), list[bytes]()
        while self._queue and time.thread_time() - began < TIME_SLICE_SECONDS:
            lines += self._encode(self._queue.popleft())
        return lines, time.thread_time() - began

    def _count_lost_events(self) -> dict[LossCause, int]:
        lost, limited = self._unshown()
        return {LossCause.LOST: lost + self.counters.failed + self.counters.dropped, LossCause.LIMITED: limited}

    async def _write(self, events: Sequence[bytes]) -> None:
        """Write a notice for each kind of new loss, followed by the events."""
        losses = [(cause, total) for cause, total in self._count_lost_events().items() if total > self._reported[cause]]
        lines = deque([*(self._encode_loss(cause, total - self._reported[cause]) for cause, total in losses), *events])

        def account(write: asyncio.Future[None]) -> None:
            failed = min(len(lines), len(events))
            self._reported.update(losses[: len(losses) + len(events) - len(lines)])
            for each in (self.counters, self._totals):
                each.written += len(events) - failed
                each.failed += failed
            if failed:
                self._warn_until = self._clock() + RECENT_SECONDS
            self._record_result(write.exception())

        self._writing, self._write_began = _in_daemon_thread(lambda: self._append(lines)), self._clock()
        self._writing.add_done_callback(account)  # it also runs if this task is cancelled
        await asyncio.wait([self._writing])

    def _record_result(self, error: BaseException | None) -> None:
        text = f"failed to write, will retry: {getattr(error, 'strerror', '') or repr(error)}" if error else ""
        if text != self._error:
            log.log(logging.WARNING if text else logging.INFO, "flow export to %s: %s", self._name, text or "recovered")
        self._error = text


def _in_daemon_thread(work: Callable[[], None]) -> asyncio.Future[None]:
    """Start blocking work. Unlike an executor's thread, it cannot delay the exit of the process."""
    result = Future[None]()

    def run() -> None:
        try:
            work()
            result.set_result(None)
        except Exception as error:  # the future carries it to the loop
            result.set_exception(error)

    threading.Thread(target=run, name="flow export", daemon=True).start()
    return asyncio.wrap_future(result)
