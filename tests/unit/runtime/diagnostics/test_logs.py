"""Log lines: text for people, JSON for machines."""

import io
import json
import logging
from collections.abc import Iterator

import pytest

from cilia.runtime.diagnostics.logs import JsonFormatter, LogConfig, TextFormatter, open_logs


def record(
    message: str = "granted %s", *args: object, error: Exception | None = None, **fields: object
) -> logging.LogRecord:
    info = (type(error), error, error.__traceback__) if error else None
    made = logging.getLogger("cilia.x").makeRecord("cilia.x", logging.INFO, "f", 1, message, args, info, extra=fields)
    made.created = 1_700_000_000.123
    return made


def failure() -> ValueError:
    try:
        raise ValueError("broken")
    except ValueError as error:
        return error


def test_text_log_line_has_time_level_service_logger_message_and_fields() -> None:
    line = TextFormatter("ipam").format(record("granted %s", "10.0.0.0/26", node="n1", lease=7))
    assert line == "2023-11-14T22:13:20.123Z info ipam cilia.x: granted 10.0.0.0/26 node=n1 lease=7"


@pytest.mark.parametrize(
    ("value", "written"),
    [
        ("ipcache entry", '"ipcache entry"'),
        (("eth0", "eth1"), "\"('eth0', 'eth1')\""),
        ("app=web", '"app=web"'),
        ('a"b\\', r'"a\"b\\"'),
        ("two\nlines", r'"two\nlines"'),
        ("/not utf-8/\udcff", '"/not utf-8/\udcff"'),
        ("10.0.0.0/26,fd00::/64", "10.0.0.0/26,fd00::/64"),
        ("", ""),
    ],
    ids=["space", "tuple", "equals", "quote", "newline", "surrogate", "plain", "empty"],
)
def test_text_log_field_is_quoted_only_if_it_is_ambiguous(value: object, written: str) -> None:
    line = TextFormatter("ipam").format(record("done", value=value, node="n1"))
    assert line.endswith(f": done value={written} node=n1")


def test_json_log_line_has_all_fields() -> None:
    entry = json.loads(JsonFormatter("ipam").format(record("granted %s", "10.0.0.0/26", node="n1")))
    assert entry == {
        "time": "2023-11-14T22:13:20.123Z",
        "level": "info",
        "service": "ipam",
        "logger": "cilia.x",
        "message": "granted 10.0.0.0/26",
        "node": "n1",
    }


def test_non_serializable_log_field_is_written_as_string() -> None:
    entry = json.loads(JsonFormatter("ipam").format(record("x", path=object)))
    assert entry["path"] == "<class 'object'>"


def test_logged_exception_includes_traceback() -> None:
    text = TextFormatter("ipam").format(record("failed", error=failure()))
    assert text.splitlines()[0].endswith("cilia.x: failed")
    assert text.endswith("ValueError: broken")
    entry = json.loads(JsonFormatter("ipam").format(record("failed", error=failure())))
    assert entry["error"].endswith("ValueError: broken")


@pytest.fixture
def root() -> Iterator[logging.Logger]:
    handlers, level = logging.root.handlers[:], logging.root.level
    yield logging.root
    logging.basicConfig(handlers=handlers, level=level, force=True)


def test_messages_below_log_level_are_omitted(root: logging.Logger) -> None:
    stream = io.StringIO()
    open_logs(LogConfig(level="warning"), "ipam", stream)
    root.info("not this")
    root.warning("but this")
    assert [line.partition(": ")[2] for line in stream.getvalue().splitlines()] == ["but this"]
