"""Accumulates per-connection byte counts for a flow subscription until a report is due. No I/O."""

from collections.abc import Iterable
from typing import Final

from services.agent.core.flows.records.meter import TrafficReading, has_moved, is_since

MAX_SECONDS: Final = 60
MAX_READINGS: Final = 4096
"""Number of readings at which a backlog is sent early."""


class Backlog:
    """The unsent readings of one stream. ``began`` is the stream's start in coarse clock ticks.

    Attributes:
        period: Reporting period in whole seconds, so that streams can share scans.
        due: Event loop time of the next report.
        is_new: The stream started after the previous scan.
    """

    def __init__(self, wanted_seconds: float, began: int) -> None:
        self.period = round(min(max(wanted_seconds, 1), MAX_SECONDS))
        self.began = began
        self.due = 0.0
        self.is_new = True
        self._readings: dict[tuple[bytes, int], TrafficReading] = {}

    @property
    def is_full(self) -> bool:
        """Whether the backlog must be sent before its period ends."""
        return len(self._readings) >= MAX_READINGS

    def add(self, readings: Iterable[TrafficReading]) -> None:
        """Add readings, excluding the bytes that were sent before the stream began."""
        for reading in readings:
            connection = (reading.key, reading.started)
            if self.is_new and not is_since(reading.started, self.began):
                if reading.has_ended and has_moved(reading.entry, self.began):
                    self._readings[connection] = reading._replace(sent_bytes=0)
            elif previous := self._readings.get(connection):
                self._readings[connection] = reading._replace(sent_bytes=previous.sent_bytes + reading.sent_bytes)
            else:
                self._readings[connection] = reading

    def take(self, *, everything: bool) -> list[TrafficReading]:
        """Remove and return the readings of ended connections, or all readings.

        The largest come first, because the stream's rate limit may drop the rest.
        """
        ripe = [connection for connection, reading in self._readings.items() if everything or reading.has_ended]
        return sorted(map(self._readings.pop, ripe), key=lambda reading: -reading.sent_bytes)
