"""Fake policy maps that simulate limited capacity and BPF programs that still read old state."""

from collections.abc import Iterable, Mapping
from typing import cast

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyEntry, PolicyKey
from services.agent.core.policy.instructions import Instruction, RealisedPolicy, StoreIdentity, Version
from services.agent.core.policy.maps import PolicyMaps, PolicySlot, RestoredSlot, Sets
from tests.unit.agent.core.policy.policy_model import Kernel, Word


class FakePolicyMaps:
    """The maps; what a former agent left is given by slot."""

    def __init__(
        self, left: Mapping[int, tuple[Identity, RealisedPolicy]] | None = None, *, slots: int = 8, capacity: int = 100
    ) -> None:
        found = left or {}
        self.kernel = Kernel.holding({slot: state for slot, (_, state) in found.items()}, 4)
        self.identities = {slot: identity for slot, (identity, _) in found.items()}
        self.slots = slots
        self.capacity = capacity
        self.performed: list[Instruction] = []
        self.reads = 0
        """Number of times that all entries were read."""
        self._left = {slot: RestoredSlot(*each) for slot, each in found.items()}

    @property
    def maps(self) -> PolicyMaps:
        """Itself, for code under test."""
        return cast(PolicyMaps, self)

    @property
    def policy_epoch(self) -> int:
        return self.kernel.policy_epoch

    def read(self) -> dict[int, RestoredSlot]:
        return self._left

    def store_identity(self, slot: int, identity: Identity) -> None:
        self.identities[slot] = identity

    def execute(self, instructions: Iterable[Instruction]) -> None:
        for instruction in instructions:
            self.performed.append(instruction)
            if isinstance(instruction, StoreIdentity):
                self.store_identity(instruction.slot, instruction.identity)
                continue
            slot = getattr(instruction, "slot", None)
            if slot is not None:
                self.kernel.words.setdefault(slot, Word())
            for _ in self.kernel.run((instruction,)):
                assert self.kernel.count() <= self.capacity

    def synchronize_rcu(self) -> None:
        """Let every program that lags behind end."""
        self.kernel.lagging.clear()
        self.kernel.lagging_next.clear()

    def in_force(self, slot: int) -> Mapping[PolicyKey, PolicyEntry]:
        """Return the entries that programs meet; none at all before a slot's first version."""
        version = self.kernel.version(slot) if slot in self.kernel.words else Version()
        return self.kernel.entries.get((slot, version.set), {}) if version.shapes else {}

    @property
    def writes(self) -> int:
        return len(self.performed)

    def read_digest(self) -> int:
        return (
            sum(hash((key, each)) for key, entries in self.kernel.entries.items() for each in entries.items()) % 2**64
        )

    def digest_of(self, slot: int, policy: RealisedPolicy) -> int:
        return sum(hash(((slot, policy.version.set), each)) for each in policy.entries.items())

    def read_sets(self) -> Sets:
        self.reads += 1
        return {key: dict(entries) for key, entries in self.kernel.entries.items() if entries}

    def read_entries(self, slot: int) -> dict[PolicyKey, PolicyEntry]:
        return dict(self.in_force(slot))

    def read_slot(self, slot: int) -> PolicySlot:
        word = self.kernel.words.get(slot, Word())
        return PolicySlot(word.current, word.next, word.policy_epoch, self.identities.get(slot, Identity(0)))
