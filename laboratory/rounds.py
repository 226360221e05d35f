"""Runs benchmark variants in interleaved rounds, so that noise affects them equally."""

import sys
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final, TypeVar

S = TypeVar("S")
QUIET_SECONDS: Final = 2.0
"""Minimum interval between progress lines."""


class Rounds:
    """Takes the measurements of one benchmark run.

    After Ctrl-C, the current measurement returns its completed rounds, and no further one starts.

    Args:
        say: Prints a progress line.
    """

    def __init__(self, say: Callable[[str], None] = lambda line: print(line, file=sys.stderr, flush=True)) -> None:
        self.interrupted = False
        self._say = say
        self._said_at = -QUIET_SECONDS

    def take(self, what: str, subjects: Mapping[str, Callable[[], S]], rounds: int) -> dict[str, list[S]]:
        """Measure each subject once per round, in rotating order; return the samples by subject.

        Args:
            what: The label for progress lines.

        Raises:
            KeyboardInterrupt: The run was interrupted before a round was complete.
        """
        if self.interrupted:
            raise KeyboardInterrupt
        names = list(subjects)
        samples: dict[str, list[S]] = {name: [] for name in names}
        for number in range(rounds):
            self._tell(f"{what}: round {number + 1} of {rounds}")
            first = number % len(names)
            try:
                taken = {name: subjects[name]() for name in names[first:] + names[:first]}
            except KeyboardInterrupt:
                self.interrupted = True
                if not number:
                    raise
                break
            for name, sample in taken.items():
                samples[name].append(sample)
        return samples

    def _tell(self, line: str) -> None:
        now = time.monotonic()
        if now - self._said_at >= QUIET_SECONDS:
            self._said_at = now
            self._say(line)


def ratios(one: Sequence[float], other: Sequence[float]) -> list[float]:
    """Return the ratio of two subjects' samples for each round."""
    return [a / b for a, b in zip(one, other, strict=True)]
