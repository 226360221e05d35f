"""Measures what a policy change needs on the nodes, while resolved policy has the shared form.

The engine then does not hold each identity's entries, and computing them all would take many
seconds. Upper bounds show that most nodes have room, and only the others are counted exactly.
The engine is released every few milliseconds, so that new pods do not wait.
"""

import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Set
from typing import Final, NamedTuple, TypeVar

from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.shared_sets import REFERENCE_KEYS
from cilia.model.name_capacity import NodePatterns
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.layer7 import capacity_problem
from cilia.runtime.concurrency.time_slice import TimeSlice
from services.policy.resolution.dry_run import DesiredPolicies, EntriesNeeded, Extent
from services.policy.resolution.engine_lock import EngineLock
from services.policy.resolution.identity_nodes import IdentityNodes
from services.policy.resolution.resolver import EngineResolver

T = TypeVar("T")

TURN_SECONDS: Final = 0.01


class _Usage(NamedTuple):
    """The number of a subject's entries, their hash, and the sizes of its shared sets."""

    entries: int = 0
    digest: int | None = None
    sets: tuple[tuple[Identity, int], ...] = ()


class Measurement:
    """Compares the engine with and without one change.

    Args:
        keeps_trial: The change will be stored, so it may stay in the engine between turns.
    """

    def __init__(
        self,
        desired: DesiredPolicies,
        extent: Extent,
        *,
        trials: EngineResolver,
        turns: EngineLock,
        nodes: IdentityNodes,
        keeps_trial: bool,
    ) -> None:
        self._desired, self._extent, self._keeps_trial = desired, extent, keeps_trial
        self._trials, self._turns, self._nodes = trials, turns, nodes
        self._counted: tuple[dict[Identity, _Usage], dict[Identity, _Usage]] = {}, {}

    @property
    def entries(self) -> dict[Identity, int]:
        """The numbers of entries after the change, of the affected subjects counted so far."""
        return {each: self._counted[1][each].entries for each in self._counted[0]}

    def may_overflow(self, node: NodeName, capacity: int) -> bool:
        """Return False if a node has room even if each of its pods has the largest policy."""
        return self._nodes.endpoints_on(node) * self._extent.max_entries + self._extent.set_entries > capacity

    async def bound_entries(self, nodes: Collection[NodeName]) -> dict[NodeName, EntriesNeeded]:
        """Return upper bounds of the entries that some nodes need."""
        present, sets, needs = await self._subjects_on(nodes), self._extent.set_entries, {}
        before = await self._read(present & self._extent.subjects, Engine.size_bound, is_applied=False)
        after = await self._read(present, Engine.size_bound, is_applied=True)
        async for node, here in self._visit(nodes):
            old, new = (sum(filter(None, map(sizes.get, here))) for sizes in (before, after))
            needs[node] = EntriesNeeded(0, new + sets, old + new + sets)
        return needs

    async def count_entries(self, nodes: Collection[NodeName]) -> dict[NodeName, EntriesNeeded]:
        """Return the entries that some nodes need. Nodes without a change are left out."""
        before, after = self._counted
        missing = await self._subjects_on(nodes) - after.keys()
        before |= await self._read(missing & self._extent.subjects, _count, is_applied=False)
        after |= await self._read(missing, _count, is_applied=True)
        needs = {}
        async for node, here in self._visit(nodes):
            pairs = [(before.get(each, after[each]), after[each]) for each in here if each in after]
            if changed := [(old, new) for old, new in pairs if old.digest != new.digest]:
                sets = {number: size for _, new in pairs for number, size in new.sets}
                total = sum(new.entries for _, new in pairs) + sum(sets.values())
                removed, added = (sum(each.entries for each in some) for some in zip(*changed, strict=True))
                added += sum(size for number, size in sets.items() if number in self._extent.subjects)
                needs[node] = EntriesNeeded(total + removed - added, total, total + removed)
        return needs

    async def name_patterns(self, nodes: Collection[NodeName]) -> dict[NodeName, NodePatterns]:
        """Return the pattern lists of the nodes on which the change alters some."""
        if not self._extent.may_change_names:
            return {}
        present = await self._subjects_on(nodes)
        before = await self._read_distinct(present & self._extent.subjects, Engine.names_of, is_applied=False)
        after = await self._read_distinct(present, Engine.names_of, is_applied=True)
        changed = {each for each, names in before.items() if names != after.get(each)}
        both = after | before, after
        return {
            node: NodePatterns(*(frozenset(filter(None, map(names.get, here))) for names in both))
            async for node, here in self._visit(nodes)
            if not changed.isdisjoint(here)
        }

    async def layer7_problem(self) -> tuple[str, str] | None:
        """Return a changed policy whose HTTP and TLS rules overflow, and the reason."""
        if not (policies := self._extent.layer7_policies):
            return None
        before = await self._read_distinct(self._extent.subjects, Engine.listeners_of, is_applied=False)
        after = await self._read_distinct(self._extent.subjects, Engine.listeners_of, is_applied=True)
        for (old, new), subject in {(before.get(each, frozenset()), now): each for each, now in after.items()}.items():
            if problem := capacity_problem(old, new):
                specs = await self._read([subject], Engine.specs_of, is_applied=True)
                if blamed := policies.intersection(key for key, _ in specs[subject]):
                    return min(blamed), f"{problem} (other policies for the same pods count too)"
        return None

    async def _visit(self, nodes: Iterable[NodeName]) -> AsyncIterator[tuple[NodeName, Set[Identity]]]:
        time_slice = TimeSlice(is_short=True)
        for node in nodes:
            yield node, self._nodes.on(node)
            await time_slice.maybe_yield()

    async def _subjects_on(self, nodes: Iterable[NodeName]) -> set[Identity]:
        found = set[Identity]()
        async for _, here in self._visit(nodes):
            found |= here
        return found

    async def _read_distinct(
        self, subjects: Set[Identity], read: Callable[[Engine, Identity], T], *, is_applied: bool
    ) -> dict[Identity, T]:
        """Read a value that is equal for all subjects with the same DNS and HTTP rules."""
        groups = await self._turn(
            lambda engine, _: engine.distinct_by_names(subjects & engine.subjects), is_applied=is_applied
        )
        values = await self._read(groups, read, is_applied=is_applied)
        return {subject: value for first, value in values.items() for subject in groups[first]}

    async def _read(
        self, subjects: Iterable[Identity], read: Callable[[Engine, Identity], T], *, is_applied: bool
    ) -> dict[Identity, T]:
        left, found = deque(subjects), dict[Identity, T]()

        def read_some(engine: Engine, deadline: float) -> None:
            while left and time.monotonic() < deadline:
                subject = left.popleft()
                found[subject] = read(engine, subject)

        while left:
            await self._turn(read_some, is_applied=is_applied)
        return found

    async def _turn(self, work: Callable[[Engine, float], T], *, is_applied: bool) -> T:
        """Run work on the engine with or without the change, and give it a deadline."""

        def run() -> T:
            began = time.monotonic()
            if is_applied:
                self._trials.dry_run_sizes(self._desired)
            else:
                self._trials.drop_dry_run(self._desired)
            now = time.monotonic()
            # If each turn has to apply a slow change again, that must not take most of the time.
            result = work(self._trials.current(), now + max(TURN_SECONDS, 2 * (now - began)))
            if not self._keeps_trial:
                self._trials.drop_dry_run(self._desired)
            return result

        return await self._turns.run(run)


def _count(engine: Engine, subject: Identity) -> _Usage:
    if subject not in engine.subjects:
        return _Usage()
    state = engine.map_state(subject)
    numbers = (Identity(state[key].cookie) for key in REFERENCE_KEYS if key in state)
    return _Usage(len(state), hash(frozenset(state.items())), tuple((each, engine.size(each)) for each in numbers))
