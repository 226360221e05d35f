"""Opens flows to Services in the background while a test makes a change, and records failures."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import cycle
from threading import Event

from laboratory.balancing.clients import ClientPath, Flow, distinct_flow
from laboratory.wait import block_until


@contextmanager
def repeating(act: Callable[[], object], delay_seconds: float) -> Iterator[Future[None]]:
    """Call ``act`` repeatedly in a thread. An error stops it, and is raised after the block."""
    enough = Event()

    def repeat() -> None:
        while not enough.wait(delay_seconds):
            act()

    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(repeat)
        try:
            yield running
        finally:
            enough.set()
            running.result()


class Load:
    """Opens flows over the given paths, round-robin. A retransmitted SYN counts as a failure."""

    def __init__(self, ways: Sequence[ClientPath]) -> None:
        self.made = 0
        self.answered = Counter[str]()
        """Number of flows that each backend received."""
        self.failures: list[str] = []
        self._ways = cycle(ways)

    def make_flow(self) -> None:
        """Make the next flow."""
        way = next(self._ways)
        try:
            with closing(Flow(*way) if way.target.protocol == "tcp" else distinct_flow(way)) as flow:
                if flow.retransmissions():
                    self.failures.append(f"{self.made}, {way}: its SYN was sent again")
                self.answered[flow.ask().backend] += 1
                flow.finish()
        except OSError as error:
            self.failures.append(f"{self.made}, {way}: {error}")
        self.made += 1

    def wait_for_more(self, count: int) -> None:
        """Wait for the current flow and ``count`` more, or until a flow fails."""
        enough = self.made + count
        block_until(lambda: self.made > enough or self.failures)


@contextmanager
def under_load(ways: Sequence[ClientPath], delay_seconds: float = 0.002) -> Iterator[Load]:
    """Make flows during the block, and assert that none failed."""
    load = Load(ways)
    with repeating(load.make_flow, delay_seconds):
        yield load
    assert not load.failures, f"{len(load.failures)} of {load.made} flows failed: {load.failures[:10]}"
