"""Diagnostics that a process provides for ``cilia sysdump``. They contain no secrets.

Every agent and every replica of a component responds to the API request ``report``.
"""

from cilia.contracts.calls import Call
from cilia.contracts.messages import Empty, Message


class Report(Message, frozen=True):
    """Diagnostics of an agent or a replica."""

    name: str
    """Name of the node, or of the replica."""
    version: str
    python: str
    kernel: str
    settings: dict[str, str]
    """Current settings, such as ``nats.urls``, with secrets redacted."""
    metrics: str
    """Metrics in the Prometheus text format."""
    log: tuple[str, ...]
    """The latest lines of the process's log."""


PROCESS_REPORT = Call("*", "report", Empty, Report)
"""Get the settings, metrics and latest log lines of a process."""
