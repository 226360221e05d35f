"""Structured logs on the standard library's logging: plain text, or one JSON object per line.

Fields are passed as ``extra=``: ``log.info("node registered", extra={"node": node})``.
"""

import json
import logging
import re
import sys
from collections import deque
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final, Literal, TextIO

import msgspec
from msgspec import Struct

MAX_RECENT_LINES: Final = 1000
"""Number of recent log lines that a component keeps for ``cilia sysdump``."""
COMPONENT: Final = ContextVar("component", default="")
"""The current task's component, if several share the process. Otherwise it is empty."""


class LogConfig(Struct, frozen=True, kw_only=True):
    """The log, which is written to standard error."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    """Lowest severity that is logged."""
    format: Literal["text", "json"] = "text"
    """Format of the log: plain text, or one JSON object per line."""


_STANDARD_FIELDS = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}
_NEEDS_QUOTES: Final = re.compile(r'[\s"=\x00-\x1f]')


def _extra_fields(record: logging.LogRecord) -> dict[str, object]:
    return {name: value for name, value in vars(record).items() if name not in _STANDARD_FIELDS}


def _quote(value: object) -> str:
    """Return a field's value, as a JSON string if it could be mistaken for several fields."""
    text = str(value)
    # Unlike msgspec, json accepts the lone surrogates of a file name that is not UTF-8.
    return json.dumps(text, ensure_ascii=False) if _NEEDS_QUOTES.search(text) else text


class TextFormatter(logging.Formatter):
    """Formats a record as time, level, component, logger, message and ``name=value`` fields.

    Example: ``2026-11-22T23:22:37.123Z info ipam cilia.bus: connected url=nats://...``.
    """

    def __init__(self, service: str) -> None:
        super().__init__()
        self._service = service

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as one line, followed by its traceback if it has one."""
        fields = "".join(f" {name}={_quote(value)}" for name, value in _extra_fields(record).items())
        head = f"{_timestamp(record)} {record.levelname.lower()} {self._service} {record.name}:"
        line = f"{head} {record.getMessage()}{fields}"
        return f"{line}\n{self.formatException(record.exc_info)}" if record.exc_info else line


class JsonFormatter(logging.Formatter):
    """Formats a record as one JSON object per line.

    Its keys are ``time`` (RFC 3339, UTC), ``level``, ``service``, ``logger``, ``message``, the
    record's fields, and ``error`` if there is a traceback.
    """

    def __init__(self, service: str) -> None:
        super().__init__()
        self._service = service

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as one line. Values that have no JSON form are written as strings."""
        entry: dict[str, object] = {
            "time": _timestamp(record),
            "level": record.levelname.lower(),
            "service": self._service,
            "logger": record.name,
            "message": record.getMessage(),
            **_extra_fields(record),
        }
        if record.exc_info:
            entry["error"] = self.formatException(record.exc_info)
        return msgspec.json.encode(entry, enc_hook=str).decode()


def _timestamp(record: logging.LogRecord) -> str:
    return datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


@dataclass(slots=True)
class _Log:
    """The log of the process, or of one component in a shared process."""

    formatter: logging.Formatter = field(default_factory=logging.Formatter)
    level: int = logging.INFO
    latest: deque[str] = field(default_factory=lambda: deque(maxlen=MAX_RECENT_LINES))


_logs: Final = {"": _Log()}


class _Handler(logging.StreamHandler[TextIO]):
    """Writes records with the current component's level and format, and keeps the latest lines."""

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether the current component logs at the record's level."""
        return record.levelno >= _logs[COMPONENT.get()].level

    def format(self, record: logging.LogRecord) -> str:
        """Format the record, and add the line to the component's recent lines."""
        log = _logs[COMPONENT.get()]
        line = log.formatter.format(record)
        log.latest.append(line)
        return line


def latest_lines() -> tuple[str, ...]:
    """Return the latest lines that the current component has logged."""
    return tuple(_logs[COMPONENT.get()].latest)


def set_level(config: LogConfig) -> None:
    """Change the log level of the current component."""
    _logs[COMPONENT.get()].level = logging.getLevelNamesMapping()[config.level.upper()]
    logging.getLogger().setLevel(min(each.level for each in _logs.values()))


def open_logs(config: LogConfig, service: str, stream: TextIO | None = None) -> None:
    """Send all logs of this process to ``stream`` (default: stderr) in the configured form."""
    logging.basicConfig(handlers=[_Handler(stream or sys.stderr)], force=True)
    _configure(config, service)


def open_component_log(config: LogConfig, component: str) -> None:
    """Attribute the current task, and all tasks that it starts, to one component of the process."""
    COMPONENT.set(component)
    _configure(config, component)


def _configure(config: LogConfig, service: str) -> None:
    log = _logs.setdefault(COMPONENT.get(), _Log())
    log.formatter = JsonFormatter(service) if config.format == "json" else TextFormatter(service)
    set_level(config)
