"""Accumulates a stream's connection readings until its reporting period ends. No I/O."""

from collections.abc import Iterable
from typing import Final

from services.agent.flows.records.meter import Reading, has_moved, is_since

MAX_SECONDS: Final = 60
MAX_READINGS: Final = 4096
"""Readings from which on a backlog is sent before its time."""


class Backlog:
    """Readings of one stream, which began at a time of the coarse clock.

    Attributes:
        period: Whole seconds, so that streams share their scans.
        due: Time of the loop at which it is sent next.
        is_new: The scan before this one was before its time.
    """

    def __init__(self, wanted_seconds: float, began: int) -> None:
        self.period = round(min(max(wanted_seconds, 1), MAX_SECONDS))
        self.began = began
        self.due = 0.0
        self.is_new = True
        self._readings: dict[tuple[bytes, int], Reading] = {}

    @property
    def is_full(self) -> bool:
        """Tell whether it can't wait."""
        return len(self._readings) >= MAX_READINGS

    def add(self, readings: Iterable[Reading]) -> None:
        """Take readings, without the bytes that were sent before the stream began."""
        for reading in readings:
            connection = (reading.key, reading.started)
            if self.is_new and not is_since(reading.started, self.began):
                if reading.has_ended and has_moved(reading.entry, self.began):
                    self._readings[connection] = reading._replace(sent_bytes=0)
            elif former := self._readings.get(connection):
                self._readings[connection] = reading._replace(sent_bytes=former.sent_bytes + reading.sent_bytes)
            else:
                self._readings[connection] = reading

    def take(self, *, everything: bool) -> list[Reading]:
        """Return the ends, or all; the heaviest first: the stream's rate may leave some out."""
        ripe = [connection for connection, reading in self._readings.items() if everything or reading.has_ended]
        return sorted(map(self._readings.pop, ripe), key=lambda reading: -reading.sent_bytes)
