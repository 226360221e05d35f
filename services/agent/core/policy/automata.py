"""Compiles the name patterns of local policies, such as ``*.example.com``, into finite automata,
and keeps them in BPF maps.

A policy is activated only after its automata are written. Compilation runs in a thread, so that it
does not delay the policies of other identities. An automaton is deleted one RCU grace period after
its last use.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Set

from msgspec.structs import replace

from cilia.abi.enums import PolicyPrecedence
from cilia.contracts.ids import Identity
from cilia.contracts.tables import NamePatterns, PolicyEntry
from cilia.kernel.datapath.errors import MapFull
from cilia.model.dns.automaton import TooManyStates
from cilia.model.dns.patterns import size_problem
from cilia.runtime.concurrency.notify import Wakeup
from services.agent.base.datapath.drift.reporter import Drift
from services.agent.base.errors import PatternsDoNotFit
from services.agent.core.policy.automaton_maps import (
    AutomatonMaps,
    PackedAutomaton,
    automaton_id,
    automaton_of,
    pack_automaton,
)

_Source = NamePatterns | PackedAutomaton


class Automata:
    """The automata of a node. The supervisor runs ``run``."""

    def __init__(self, maps: AutomatonMaps, synchronize_rcu: Callable[[], Awaitable[None]]) -> None:
        self._maps = maps
        self._synchronize_rcu = synchronize_rcu
        self._wanted: dict[Identity, dict[int, _Source]] = {}
        self._failures: dict[int, str] = {}
        self._written: dict[int, NamePatterns] = {}
        """The patterns of the automata in the kernel, as far as this agent has seen them."""
        self._wakeup = Wakeup()

    def want(self, identity: Identity, entries: Iterable[PolicyEntry]) -> None:
        """Set the entries of an identity's newest policy."""
        self._wanted.pop(identity, None)
        if distinct := {entry.names for entry in entries if entry.names}:
            self._wanted[identity] = {automaton_id(names): names for names in distinct}
        self.wake()

    def add_compiled(self, identity: Identity, automata: Mapping[int, PackedAutomaton]) -> None:
        """Add compiled automata to those of an identity's newest policy."""
        if automata.keys() - self._wanted.get(identity, {}).keys():
            self._wanted.setdefault(identity, {}).update(automata)
            self.wake()

    def wake(self) -> None:
        """Wake the loop that writes missing automata and deletes unused ones."""
        self._wakeup.set()

    def are_settled(self, identity: Identity) -> bool:
        """Return True if each automaton of an identity is written or has failed."""
        return all(map(self._is_settled, self._wanted.get(identity, ())))

    def why_refused(self, identity: Identity) -> PatternsDoNotFit | None:
        """Return why an identity's newest policy cannot be activated."""
        failed = self._failures.keys() & self._wanted.get(identity, {}).keys()
        return PatternsDoNotFit(identity, self._failures[min(failed)]) if failed else None

    def with_patterns(self, identity: Identity, entry: PolicyEntry) -> PolicyEntry:
        """Add the name patterns, if known, to a name rule's entry that was read from the kernel."""
        names = _patterns_of(self._wanted.get(identity, {}).get(automaton_of(entry), ()))
        return replace(entry, precedence=PolicyPrecedence.ALLOW.value, cookie=names[0][1] if names else 0, names=names)

    def is_part_of(self, enforced: PolicyEntry, wanted: PolicyEntry) -> bool:
        """Return True if one entry of a name rule is known to have only patterns of another."""
        old, new = self._written.get(automaton_of(enforced), ()), self._all_wanted().get(automaton_of(wanted), ())
        return bool(old) and {name for name, _ in old} <= {name for name, _ in _patterns_of(new)}

    async def check_drift(self) -> list[Drift]:
        """Check the maps for external changes, and schedule their repair."""
        if not self._maps.ids() or not await asyncio.to_thread(self._maps.may_have_drifted):
            return []
        damaged = tuple(f"the DNS name matcher {number:x} was changed" for number in sorted(self._maps.find_damaged()))
        self.wake()
        return [Drift("name patterns", damaged)] if damaged else []

    async def run(self, enforced: Callable[[], Set[int]], changed: Callable[[], None]) -> None:
        """Write and delete automata until cancelled.

        Args:
            enforced: Returns the automata that active policies refer to.
            changed: Called when a waiting policy may be ready.
        """
        self.wake()
        while True:
            await self._wakeup.wait()
            for number, names in sorted(self._all_wanted().items(), key=lambda each: len(_patterns_of(each[1]))):
                if not self._is_settled(number):
                    await self._write(number, names)
                    changed()
                if self._maps.is_complete(number):
                    self._written[number] = _patterns_of(names)
            await self._delete_unused(enforced)

    def _is_settled(self, automaton: int) -> bool:
        return self._maps.is_complete(automaton) or automaton in self._failures

    def _all_wanted(self) -> dict[int, _Source]:
        return {number: names for wanted in self._wanted.values() for number, names in wanted.items()}

    async def _write(self, number: int, names: _Source) -> None:
        if problem := size_problem(pattern for pattern, _ in _patterns_of(names)):
            self._failures[number] = problem
            return
        try:
            packed = await asyncio.to_thread(pack_automaton, names) if isinstance(names, tuple) else names
            self._maps.write(number, packed)
        except (MapFull, TooManyStates) as error:
            self._failures[number] = str(error)

    async def _delete_unused(self, enforced: Callable[[], Set[int]]) -> None:
        def unused() -> set[int]:
            unwanted = self._maps.ids() - self._all_wanted().keys()
            return unwanted and unwanted - enforced()

        if candidates := unused():
            await self._synchronize_rcu()
            for number in candidates & unused():
                self._maps.delete(number)
                self._written.pop(number, None)
            self._failures.clear()  # they may fit now
            self.wake()


def _patterns_of(source: _Source) -> NamePatterns:
    return source if isinstance(source, tuple) else ()
