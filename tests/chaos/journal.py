"""Records a chaos run's actions and observations with timestamps, and the reason for a failure."""

import time


class Violation(AssertionError):
    """Something that must hold didn't."""


class Journal:
    """Journal that is printed as it is written."""

    def __init__(self) -> None:
        self._started = time.monotonic()
        self.lines: list[str] = []

    @property
    def seconds(self) -> float:
        """Time since the run began."""
        return time.monotonic() - self._started

    def note(self, text: object) -> None:
        """Write a line."""
        line = f"{self.seconds:8.2f}  {text}"
        self.lines.append(line)
        print(line, flush=True)
