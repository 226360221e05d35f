"""Load on services: one new flow after the other, each with a question, and what became of them."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import cycle
from threading import Event

from laboratory.balancing.clients import Flow, Way, distinct_flow
from laboratory.wait import block_until


@contextmanager
def repeating(act: Callable[[], object], pause_seconds: float) -> Iterator[Future[None]]:
    """Have a thread act again and again for the block; its first error ends it, and rises here."""
    enough = Event()

    def repeat() -> None:
        while not enough.wait(pause_seconds):
            act()

    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(repeat)
        try:
            yield running
        finally:
            enough.set()
            running.result()


class Load:
    """Flows by some ways in turn; a SYN that had to be sent again is a failure, too."""

    def __init__(self, ways: Sequence[Way]) -> None:
        self.made = 0
        self.answered = Counter[str]()
        """Flows of each backend."""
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
        """Wait until the present flow is over, and so many more, or one has failed."""
        enough = self.made + count
        block_until(lambda: self.made > enough or self.failures)


@contextmanager
def under_load(ways: Sequence[Way], pause_seconds: float = 0.002) -> Iterator[Load]:
    """Make flows during the block, and assert that none failed."""
    load = Load(ways)
    with repeating(load.make_flow, pause_seconds):
        yield load
    assert not load.failures, f"{len(load.failures)} of {load.made} flows failed: {load.failures[:10]}"
