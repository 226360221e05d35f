"""Filters for HTTP flows, such as ``http-status=5+``, which work like Hubble's filters.

They are sent as values of the field ``FlowFilter.headers``. Agents and clients derive a stream's
NATS subject from the filter, so a separate field would take two releases.
"""

import re
from collections.abc import Callable
from typing import Final

from cilia.contracts.flow_events import HTTP, TLS, HttpDetails

FILTER_NAMES: Final = ("http-status", "http-method", "http-path", "http-url", "http-header")
MAX_EXPRESSION_LENGTH: Final = 1024
"""Maximum number of characters in a flow filter's regular expression."""
MAX_EXPRESSION_BYTES: Final = 128 << 10
"""Memory for one compiled expression."""
_STATUS_RE: Final = re.compile(r"[1-5]([0-9]{2}|[0-9]?\+)")
_TOKEN_RE: Final = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)


def condition(subject: str, value: str) -> str:
    """Return a value for ``FlowFilter.headers``, or raise ValueError if it would be invalid."""
    compile_condition(text := f"{subject}={value}")
    return text


def compile_condition(text: str) -> Callable[[HttpDetails], bool]:
    """Return the test for ``http``, ``tls``, or a subject with a value.

    Raises:
        ValueError: The subject or its value is invalid.
    """
    if text in (HTTP, TLS):
        return lambda http: http.layer == text
    subject, _, value = text.partition("=")
    match subject:
        case "http-status":
            if not _STATUS_RE.fullmatch(value):
                raise ValueError(f"{value!r} is not a status code such as 404, or a prefix such as 5+")
            return lambda http: str(http.status).startswith(value.removesuffix("+"))
        case "http-method":
            if not _TOKEN_RE.fullmatch(value):
                raise ValueError(f"{value!r} is not a method such as GET")
            return lambda http: http.method.upper() == value.upper()
        case "http-path" | "http-url":
            search, field = _compile_search(value), subject.removeprefix("http-")
            return lambda http: http.layer == HTTP and search(getattr(http, field)) is not None
        case "http-header":
            name, colon, wanted = value.partition(":")
            if not (colon and _TOKEN_RE.fullmatch(name)):
                raise ValueError(f"{value!r} is not a header such as user-agent:curl")
            return lambda http: (name.lower(), wanted.strip()) in http.headers
    raise ValueError(f"{subject!r} is not one of {', '.join(FILTER_NAMES)}")


def _compile_search(expression: str) -> Callable[[str], object]:
    """Compile with RE2, because an observer's expression could take exponential time in ``re``."""
    import re2

    if len(expression) > MAX_EXPRESSION_LENGTH:
        raise ValueError(f"{expression[:40]!r}... is longer than {MAX_EXPRESSION_LENGTH} characters")
    options = re2.Options()
    options.log_errors, options.never_capture, options.max_mem = False, True, MAX_EXPRESSION_BYTES
    try:
        search: Callable[[str], object] = re2.compile(expression, options).search
    except re2.error as error:
        reason = error.args[0].decode(errors="replace")
        raise ValueError(f"{expression!r} is not a valid RE2 expression: {reason}") from None
    return search
