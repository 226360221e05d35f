"""Tracks what each slot of the BPF policy maps holds, starting from what the last agent left."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from socket import IPPROTO_TCP

from msgspec.structs import replace

from cilia.contracts.ids import Identity
from cilia.contracts.tables import DNS_PROTOCOLS
from cilia.runtime.concurrency.notify import Signal, Wakeup
from services.agent.core.policy.automata import Automata
from services.agent.core.policy.automaton_maps import automaton_id, entry_for
from services.agent.core.policy.instructions import (
    UNREALISED,
    AwaitGracePeriod,
    DeleteEntries,
    Entries,
    Instruction,
    PutEntries,
    RealisedPolicy,
    name_rule_entries,
)
from services.agent.core.policy.maps import PolicyMaps
from services.agent.core.policy.plan import Plan, SlotChange, inherit_entries, plan
from services.agent.core.policy.slots import Slots

SynchronizeRcu = Callable[[], Awaitable[None]]
"""Function that waits for a grace period, without blocking the loop."""


class SlotContents:
    """The policies in the kernel. The policy reconciler adds the loop that changes them."""

    def __init__(self, maps: PolicyMaps, automata: Automata, synchronize_rcu: SynchronizeRcu) -> None:
        self._maps = maps
        self._automata = automata
        self.cleanups = Cleanups(maps, synchronize_rcu)
        left = maps.read()
        self._slot_policies: dict[int, RealisedPolicy] = {slot: found.realised for slot, found in left.items()}
        taken = {found.identity: slot for slot, found in left.items() if found.identity}
        self._slots = Slots(maps.slots, taken)
        self._entries = sum(len(realised.entries) + len(realised.leftover) for realised in self._slot_policies.values())
        self.pinned: set[Identity] = set()
        """Subjects whose entries come from the agent itself."""
        self.dns_rules_changed = Signal[[]]()
        """Emitted after a policy with rules about names has been activated or replaced."""

    @property
    def capacity(self) -> int:
        """Number of entries that cilia_policy holds at most."""
        return self._maps.capacity

    @property
    def entries(self) -> int:
        """Number of entries in cilia_policy."""
        return self._entries

    @property
    def max_slots(self) -> int:
        """Number of slots that can be assigned."""
        return self._maps.slots - 1

    @property
    def slots_in_use(self) -> int:
        """Number of slots of cilia_policy_slots that are in use."""
        return len(self._slots.items())

    @property
    def _free_entries(self) -> int:
        return self._maps.capacity - self._entries - self.cleanups.entries

    def slot(self, identity: Identity) -> int:
        """Return the identity's slot; 0 if it has none."""
        return self._slots.get(identity)

    def policy_of(self, identity: Identity) -> RealisedPolicy:
        """Return the policy in an identity's slot."""
        return self._slot_policies.get(self._slots.get(identity), UNREALISED)

    def dns_ports(self, slot: int = 0) -> frozenset[int]:
        """Return the TCP ports of the enforced DNS rules, in one slot or in all."""
        policies = self._slot_policies
        entries = name_rule_entries([policies.get(slot, UNREALISED)] if slot else policies.values())
        return frozenset(key.port for key, _ in entries if key.protocol == DNS_PROTOCOLS[IPPROTO_TCP])

    def slot_identities(self) -> dict[int, Identity]:
        """Return the identity of each slot in use."""
        return {slot: identity for identity, slot in self._slots.items()}

    def slot_policies(self) -> dict[int, RealisedPolicy]:
        """Return the policy that each slot ought to hold in the kernel."""
        return dict(self._slot_policies)

    def inherit_verdicts(self, heirs: Mapping[Identity, Identity]) -> None:
        """Copy verdicts to new identities in all slots, before any packet has those identities.

        Args:
            heirs: New identity -> the identity whose verdicts it inherits.
        """
        pinned = set(map(self.slot, self.pinned))  # they number their peers themselves
        for slot, realised in self._slot_policies.items():
            added = {} if slot in pinned else inherit_entries(realised.entries, heirs)
            if added and len(added) <= self._free_entries:
                self._maps.execute([PutEntries(slot, realised.version.set, added)])
                self._entries += len(added)
                self._slot_policies[slot] = replace(realised, entries={**realised.entries, **added})

    def pin(self, subject: Identity, rows: Entries) -> bool:
        """Write a policy that has no shard. Return False if the caller must try again shortly.

        Raises:
            NoPolicySlot, PatternsDoNotFit, PolicyDoesNotFit: The maps have no room for it.
        """
        slot = self._slots.assign(subject)
        self.pinned.add(subject)
        self._maps.store_identity(slot, subject)
        self._automata.want(subject, rows.values())
        if slot in self.cleanups.busy or not self._automata.are_settled(subject):
            return False
        desired = {key: entry_for(automaton_id(row.names)) if row.names else row for key, row in rows.items()}
        change = SlotChange(slot, subject, self.policy_of(subject), desired)
        steps = plan([change], policy_epoch=self._maps.policy_epoch, free=self._free_entries)
        if refusal := self._automata.why_refused(subject) or next(iter(steps.refused), None):
            raise refusal
        self._apply(steps)
        if steps.cleanup:
            self.cleanups.add([slot], steps.cleanup, lambda: None)
        return True

    def record_repair(self, slot: int, realised: RealisedPolicy) -> None:
        """Record the policy of a slot after a repair, which does not change the entry count."""
        self._slot_policies[slot] = realised

    def _apply(self, steps: Plan) -> None:
        """Activate a plan. The caller must queue its cleanup."""
        self._maps.execute(steps.visible)
        has_names = False
        for slot, realised in steps.after.items():
            before = self._slot_policies.get(slot, UNREALISED)
            self._entries += len(realised.entries) + len(realised.leftover) - len(before.entries) - len(before.leftover)
            self._slot_policies[slot] = realised
            has_names |= any(each.version.has_names or each.version.proxied for each in (before, realised))
        if has_names:
            self._automata.wake()
            self.dns_rules_changed.emit()


# Deletes obsolete policy entries once no BPF program can still be reading them.
#
# The agent first waits for an RCU grace period of about 15 ms. The wait delays policy updates only
# for the affected identities. Cleanups that arrive in the meantime share the next grace period.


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
