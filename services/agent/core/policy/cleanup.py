"""Deletes obsolete policy entries once no BPF program can still be reading them.

The agent first waits for an RCU grace period of about 15 ms. The wait delays policy updates only
for the affected identities. Cleanups that arrive in the meantime share the next grace period.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import zip_longest

from cilia.runtime.concurrency.notify import Wakeup
from services.agent.core.policy.instructions import AwaitGracePeriod, DeleteEntries, Instruction
from services.agent.core.policy.maps import PolicyMaps


@dataclass(frozen=True, slots=True)
class _Cleanup:
    phases: tuple[tuple[Instruction, ...], ...]
    """Groups of instructions, separated by RCU grace periods."""
    slots: frozenset[int]
    entries: int
    done: Callable[[], None]


class Cleanups:
    """Executes the ``cleanup`` instructions of plans. The supervisor runs ``run``."""

    def __init__(self, maps: PolicyMaps, synchronize_rcu: Callable[[], Awaitable[None]]) -> None:
        self._maps = maps
        self._synchronize_rcu = synchronize_rcu
        self._pending: list[_Cleanup] = []
        self._wakeup = Wakeup()
        self.busy: set[int] = set()
        """Slots for which nothing may be planned yet."""
        self.entries = 0
        """Number of obsolete entries that still occupy the map."""

    def add(self, slots: Iterable[int], instructions: Sequence[Instruction], done: Callable[[], None]) -> None:
        """Queue a plan's cleanup for ``slots``. ``done`` is called when it has finished."""
        phases, slots = split_at_grace_periods(instructions), frozenset(slots)
        entries = sum(len(step.keys) for phase in phases for step in phase if isinstance(step, DeleteEntries))
        self.busy |= slots
        self.entries += entries
        self._pending.append(_Cleanup(phases, slots, entries, done))
        self._wakeup.set()

    async def run(self) -> None:
        """Run cleanups until cancelled. The next agent removes any entries that remain."""
        while True:
            await self._wakeup.wait()
            batch, self._pending = self._pending, []
            for index, group in enumerate(zip_longest(*(each.phases for each in batch), fillvalue=())):
                if index:
                    await self._synchronize_rcu()
                for phase in group:
                    self._maps.execute(phase)
            for each in batch:
                self.busy -= each.slots
                self.entries -= each.entries
                each.done()


def split_at_grace_periods(instructions: Sequence[Instruction]) -> tuple[tuple[Instruction, ...], ...]:
    """Return the instructions before, between and after the grace periods."""
    phases: list[list[Instruction]] = [[]]
    for instruction in instructions:
        if isinstance(instruction, AwaitGracePeriod):
            phases.append([])
        else:
            phases[-1].append(instruction)
    return tuple(map(tuple, phases))
