"""Runs trials of encryption steps in the background, because a trial can outlast ipam's request."""

from typing import Final

from cilia.contracts.encryption import Plan, Step, TrialResult
from cilia.runtime.concurrency.notify import Broadcast, Wakeup, finishes_within
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.features.encryption.sources import PeerSources
from services.agent.features.encryption.trial import Trial

WAIT_SECONDS: Final = 0.8
UNFINISHED: Final = TrialResult("its probes of the new path have not finished yet")


class TrialRunner:
    """Runs one trial at a time, and only while ipam asks for it."""

    def __init__(self, config: Config, kernel: Kernel, sources: PeerSources) -> None:
        self._config, self._kernel, self._sources = config, kernel, sources
        self._due, self._finished = Wakeup(), Broadcast()
        self._requested = Plan(), Step()
        self._result = UNFINISHED
        self._closed: set[str] = set()
        self._is_running = False

    async def request(self, plan: Plan, following: Step) -> TrialResult:
        """Return the latest result, and repeat a failed trial. A success is returned only once."""
        if (plan, following) != self._requested:
            self._requested, self._result, self._closed = (plan, following), UNFINISHED, set()
        if self._result.problem and not self._is_running:
            self._due.set()
        await finishes_within(WAIT_SECONDS, self._finished.wait_until(lambda: not self._result.problem))
        result = self._result if (plan, following) == self._requested else UNFINISHED
        if not result.problem:
            self._result = UNFINISHED
        return result

    async def run(self) -> None:
        """Run the requested trials until cancelled."""
        while True:
            await self._due.wait()
            requested, self._is_running = self._requested, True
            result = await self._try(*requested)
            self._is_running = False
            if requested == self._requested:
                self._result = result
                self._finished.notify()

    async def _try(self, plan: Plan, following: Step) -> TrialResult:
        own, members = self._sources.own_row, self._sources.members()
        if own is None or members is None:
            return TrialResult("its agent has not received the list of nodes yet")
        trial = Trial(
            config=self._config,
            devices=self._kernel.devices,
            plan=plan,
            following=following,
            own=own,
            has_failed=self._result.is_blocked,
            closed=self._closed,
        )
        try:
            problem = await trial.find_problem(members.nodes)
        except OSError as error:
            problem = f"its agent failed to send probes: {error}"
        return TrialResult(problem, is_blocked=bool(problem))
