"""Structured logs on the standard library's logging: plain text, or one JSON object per line.

Fields are passed as ``extra=``: ``log.info("node registered", extra={"node": node})``.
"""

import logging
import sys
from collections import deque
from datetime import UTC, datetime
from typing import Final, Literal, TextIO

import msgspec
from msgspec import Struct

REMEMBERED: Final = 1000
"""Lines of the log that a process keeps, for a report (:mod:`cilia.reports`)."""
_latest: deque[str] = deque(maxlen=REMEMBERED)


class LogConfig(Struct, frozen=True, kw_only=True):
    """The log, which is written to standard error."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    """Lowest severity that is logged."""
    format: Literal["text", "json"] = "text"
    """Format of the log: plain text, or one JSON object per line."""


_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}


def _fields(record: logging.LogRecord) -> dict[str, object]:
    return {name: value for name, value in vars(record).items() if name not in _STANDARD}


class TextFormatter(logging.Formatter):
    """``2026-11-22T23:22:37.123Z info ipam cilia.bus: connected url=nats://...``."""

    def __init__(self, service: str) -> None:
        super().__init__()
        self._service = service

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as one line, followed by its traceback if it has one."""
        fields = "".join(f" {name}={value}" for name, value in _fields(record).items())
        head = f"{_timestamp(record)} {record.levelname.lower()} {self._service} {record.name}:"
        line = f"{head} {record.getMessage()}{fields}"
        return f"{line}\n{self.formatException(record.exc_info)}" if record.exc_info else line


class JsonFormatter(logging.Formatter):
    """One JSON object a line: time (RFC 3339, UTC), level, service, logger, message, the fields,
    error.
    """

    def __init__(self, service: str) -> None:
        super().__init__()
        self._service = service

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as one line; values that JSON doesn't know are written as text."""
        entry: dict[str, object] = {
            "time": _timestamp(record),
            "level": record.levelname.lower(),
            "service": self._service,
            "logger": record.name,
            "message": record.getMessage(),
            **_fields(record),
        }
        if record.exc_info:
            entry["error"] = self.formatException(record.exc_info)
        return msgspec.json.encode(entry, enc_hook=str).decode()


def _timestamp(record: logging.LogRecord) -> str:
    return datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


class _Handler(logging.StreamHandler[TextIO]):
    """Handler that remembers what it has written lately."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as it is written."""
        line = super().format(record)
        _latest.append(line)
        return line


def latest_lines() -> tuple[str, ...]:
    """Return what this process has logged lately."""
    return tuple(_latest)


def set_level(config: LogConfig) -> None:
    """Have this process log from another level on."""
    logging.getLogger().setLevel(config.level.upper())


def open_logs(config: LogConfig, service: str, stream: TextIO | None = None) -> None:
    """Send all logs of this process to ``stream`` (default: stderr) in the configured form."""
    handler = _Handler(stream or sys.stderr)
    handler.setFormatter(JsonFormatter(service) if config.format == "json" else TextFormatter(service))
    logging.basicConfig(level=config.level.upper(), handlers=[handler], force=True)
