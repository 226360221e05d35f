"""Passes the client library's progress notes and warnings to its caller, such as the CLI."""

import logging
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

log = logging.getLogger(__name__)


class Reporter(Protocol):
    """Receives the messages of a session that are neither results nor errors."""

    def waiting(self, text: str) -> AbstractContextManager[None]:
        """Return a context for an operation that may be slow. ``text`` describes the wait."""

    def listening(self) -> None:
        """Report that a live stream has started, so that later events will be received."""

    def inform(self, text: str) -> None:
        """Report an event that needs no action."""

    def warn(self, text: str) -> None:
        """Report that results may be incomplete."""


class LogReporter:
    """The default reporter, for servers. It logs notes and warnings, and ignores progress."""

    def waiting(self, text: str) -> AbstractContextManager[None]:
        """Ignore the wait. The caller gets an exception if it times out."""
        return nullcontext()

    def listening(self) -> None:
        """Ignore the start of a stream."""

    def inform(self, text: str) -> None:
        """Log at the level INFO."""
        log.info("%s", text)

    def warn(self, text: str) -> None:
        """Log at the level WARNING."""
        log.warning("%s", text)


class WarningCollector(LogReporter):
    """Keeps the warnings of one request, so that a server can send them with its response."""

    def __init__(self) -> None:
        self.warnings: list[str] = []

    def warn(self, text: str) -> None:
        """Keep a warning."""
        self.warnings.append(text)
