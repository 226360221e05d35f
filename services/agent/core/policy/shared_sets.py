"""Tracks the lists of peer identities that several of this node's policies can share. No I/O.

Such a list (a *shared set*, see :mod:`cilia.contracts.shared_sets`) is stored only once. It has its
own index in the BPF policy maps, as an identity's policy does. The agent writes the list before the
first policy that refers to it, and deletes it after the last such policy is gone.
"""

from collections.abc import Iterator, Mapping, Set

from msgspec.structs import replace

from cilia.contracts.ids import Identity
from cilia.contracts.shared_sets import REFERENCE_KEYS
from cilia.contracts.tables import EVERY_POD, PolicyEntry, PolicyKey, SubjectKey
from services.agent.core.policy.instructions import UNREALISED, Entries, RealisedPolicy
from services.agent.core.policy.slots import Slots


class SharedSets:
    """The sets of each subject's enforced policy and of its next policy.

    Args:
        policies: A live view of the kernel's policies, by slot.
    """

    def __init__(self, slots: Slots, policies: Mapping[int, RealisedPolicy]) -> None:
        self._slots = slots
        self._policies = policies
        self._next: dict[Identity, set[Identity]] = {}

    def set_pending(self, subject: Identity, rows: Mapping[SubjectKey, PolicyEntry]) -> None:
        """Record the sets of a subject's next policy."""
        references = filter(None, (rows.get(SubjectKey(subject, key)) for key in REFERENCE_KEYS))
        self._next.pop(subject, None)
        if numbers := {Identity(each.cookie) for each in references}:
            self._next[subject] = numbers

    def pending_sets(self, subject: Identity) -> Set[Identity]:
        """Return the sets of a subject's next policy."""
        return self._next.get(subject, frozenset())

    def needed(self) -> set[Identity]:
        """Return the sets that any enforced or next policy refers to."""
        enforced = {number for each in self._policies.values() for number in _referenced_sets(each.entries)}
        return enforced.union(*self._next.values())

    def is_written(self, number: Identity) -> bool:
        """Return True if the kernel has a set."""
        return bool(self._policy_of(number).entries)

    def locate(self, entries: Entries) -> dict[PolicyKey, PolicyEntry]:
        """Return the references among some entries, each with its set's place in cilia_policy."""
        located = {}
        for key in filter(entries.__contains__, REFERENCE_KEYS):
            number = Identity(entries[key].cookie)
            place = self._slots.get(number) << 1 | self._policy_of(number).version.set
            located[key] = replace(entries[key], precedence=place)
        return located

    def restricting_subjects(self, numbers: Set[Identity]) -> Iterator[Identity]:
        """Yield the subjects that may deny or inspect an open flow of a new member of some sets."""
        for subject, _ in self._slots.items() if numbers else ():
            entries = self._policy_of(subject).entries
            if not numbers.isdisjoint(_referenced_sets(entries)) and any(
                entry.deny or key.is_about_names or key.is_proxied
                for key, entry in entries.items()
                if key.identity == EVERY_POD
            ):
                yield subject

    def _policy_of(self, identity: Identity) -> RealisedPolicy:
        return self._policies.get(self._slots.get(identity), UNREALISED)


def _referenced_sets(entries: Entries) -> list[Identity]:
    return [Identity(entries[key].cookie) for key in REFERENCE_KEYS if key in entries]
