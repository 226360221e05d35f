"""Restarts cluster processes that exit during a chaos run, unless a fault must keep them down."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.health import find_problem
from cilia.cli.localcluster.procfs import is_running
from tests.chaos.journal import Journal

LOOK_SECONDS: Final = 0.2
PAUSE_SECONDS: Final = 1.0
"""Pause before a process that ended by itself is started again."""


class Keeper:
    """The only one who starts processes during a run."""

    def __init__(self, cluster: LocalCluster, journal: Journal) -> None:
        self._cluster = cluster
        self._journal = journal
        self._held = Counter[str]()
        self._killed = set[str]()
        self._starting = asyncio.Lock()
        self.ended = Counter[str]()
        """Processes that ended by themselves, and how often."""

    @contextmanager
    def held_down(self, name: str) -> Iterator[None]:
        """Leave a process dead during the block."""
        self._held[name] += 1
        self._killed.add(name)
        try:
            yield
        finally:
            self._held[name] -= 1

    async def wait_for_start(self) -> None:
        """Wait for a start that is under way, so that the new process can be killed."""
        async with self._starting:
            pass

    async def run(self) -> None:
        """Start what has ended, until cancelled."""
        while True:
            for name, process in self._cluster.state.processes.items():
                if self._held[name] or is_running(process):
                    continue
                if name not in self._killed:
                    self.ended[name] += 1
                    self._journal.note(f"{name} ended by itself; {find_problem(self._cluster.layout, name, process)}")
                    await asyncio.sleep(PAUSE_SECONDS)
                async with self._starting:
                    if not self._held[name]:
                        self._killed.discard(name)
                        await asyncio.to_thread(self._cluster.start, name, wait=False)
            await asyncio.sleep(LOOK_SECONDS)
