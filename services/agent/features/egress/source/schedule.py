"""Chooses the probes of each round, so that many policies cost a gateway little more than one.

The groups of a gateway take turns while nothing changes, and the others repeat their last result.
When one result changes, the next round probes all groups of that gateway. No I/O.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Set
from math import ceil
from typing import Final, NamedTuple

from cilia.abi.structs import EgressPathKey
from services.agent.features.egress.source.paths import STARTUP_ROUNDS

TURN_ROUNDS: Final = 16
"""Maximum number of rounds between two probes of a group."""


class Target(NamedTuple):
    """A group at one of its gateways."""

    group: int
    node: int

    def paths(self) -> tuple[EgressPathKey, EgressPathKey]:
        """Return the paths of both IP families, which share a probe."""
        return EgressPathKey(*self, 4), EgressPathKey(*self, 6)


class ProbeSchedule:
    """The last result of each target, and the order of the turns."""

    def __init__(self) -> None:
        self._targets: Set[Target] = frozenset()
        self._results: dict[Target, tuple[str, ...]] = {}
        self._doubts: dict[Target, int] = {}
        """Targets that are probed in every round, with the number of rounds that remain."""
        self._turns: list[deque[Target]] | None = None

    def set_targets(self, targets: Set[Target]) -> None:
        """Replace the targets. Those that remain keep their state."""
        self._results = {each: result for each, result in self._results.items() if each in targets}
        self._doubts = {each: rounds for each, rounds in self._doubts.items() if each in targets}
        self._doubts |= dict.fromkeys(targets - self._targets, 1)
        self._targets, self._turns = targets, None

    def choose(self) -> set[Target]:
        """Return the targets of the next round.

        Targets without an answer take turns of their own. Each round therefore shows both the
        death and the return of a node that serves only some of its groups.
        """
        if self._turns is None:
            turns = defaultdict[tuple[int, bool], deque[Target]](deque)
            for target, result in self._results.items():
                turns[target.node, any(result)].append(target)
            self._turns = [*turns.values()]
        due = set(self._doubts)
        for queue in self._turns:
            for _ in range(ceil(len(queue) / TURN_ROUNDS)):
                due.add(queue[0])
                queue.rotate(-1)
        return due

    def record(self, probed: Iterable[Target], answers: Mapping[EgressPathKey, str]) -> bool:
        """Store the results of a round. Return True if one of them is new."""
        changed = {}
        for target in probed:
            result = tuple(answers.get(key, "") for key in target.paths())
            if result != self._results.pop(target, None):
                changed[target] = result
            self._results[target] = result  # last, so that new turns continue the old ones
            if (rounds := self._doubts.pop(target, 0)) > 1:
                self._doubts[target] = rounds - 1
        if changed:
            nodes = {each.node for each in changed}
            self._doubts = {each: 1 for each in self._targets if each.node in nodes} | self._doubts
            self._doubts |= {each: 1 if any(result) else STARTUP_ROUNDS for each, result in changed.items()}
            self._turns = None
        return bool(changed)

    def list_results(self, unsent: Set[Target]) -> dict[EgressPathKey, str]:
        """Return each path's egress address, or an empty string if its last probe got no answer.

        Args:
            unsent: Targets to leave out, because this node failed to send their probes.
        """
        results = (each for each in self._results.items() if each[0] not in unsent)
        return {key: text for target, result in results for key, text in zip(target.paths(), result, strict=True)}
