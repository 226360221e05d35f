"""Helpers for NATS messages: size checks, trace context, timeouts and reply decoding. No I/O."""

from collections.abc import Callable, Hashable, Mapping
from functools import lru_cache
from typing import Any, Final, TypeVar

import msgspec

from cilia.contracts.messages import Message, NodeMessage, Problem, ProblemCode, Reply, SignedMessage
from cilia.contracts.names import LABEL_IN_WORDS, is_label
from cilia.runtime.diagnostics.telemetry import TRACEPARENT, traceparent
from cilia.runtime.errors import Refused, TooLarge, Unavailable

R = TypeVar("R")

PATIENCE: Final = "Cilia-Patience"
"""Request header with the caller's timeout in seconds."""

_HEADERS_BYTES: Final = len("NATS/1.0\r\n\r\n")
_HEADER_BYTES: Final = len(": \r\n")
"""Framing bytes of each header, which count towards the server's size limit."""


def address(subject: str, message: Message) -> str:
    """Return the subject for a request. A signed request's subject ends with the signer's name.

    Raises:
        Refused: The signer is not a valid name for a node or a user.
    """
    if not isinstance(message, SignedMessage):
        return subject
    if not is_label(message.signer):
        field = "node" if isinstance(message, NodeMessage) else "author"
        raise Refused(Problem(ProblemCode.INVALID, f"the {field} name must be {LABEL_IN_WORDS}", field, message.signer))
    return f"{subject}.{message.signer}"


def require_fit(what: str, payload: bytes, headers: Mapping[str, str] | None, most_bytes: int) -> None:
    """Check a message's size, because the server closes the connection if it is too large.

    Raises:
        TooLarge: The message, including its headers, exceeds the limit.
    """
    size = len(payload) + sum(len(name) + len(value) + _HEADER_BYTES for name, value in (headers or {}).items())
    size += _HEADERS_BYTES if headers else 0
    if size > most_bytes:
        raise TooLarge(what, size, most_bytes)


def with_trace(headers: Mapping[str, str] | None) -> dict[str, str] | None:
    """Return headers with the current span's context, if there is one."""
    context = traceparent()
    if not context:
        return dict(headers) if headers else None
    return {TRACEPARENT: context, **(headers or {})}


def with_patience(seconds: float) -> dict[str, str]:
    """Return the headers of a request: its timeout and the current trace context."""
    return {**(with_trace(None) or {}), PATIENCE: f"{seconds:g}"}


def patience_of(headers: Mapping[str, str] | None) -> float:
    """Return a request's timeout in seconds; infinity if the header is missing or invalid."""
    try:
        return float((headers or {}).get(PATIENCE, "inf"))
    except ValueError:
        return float("inf")


def read_reply(
    payload: bytes,
    reply_type: type[R],
    *,
    service: str,
    call: str,
    on_ignored: Callable[[tuple[str, ...]], None] | None = None,
) -> R:
    """Decode the response to a call.

    Args:
        on_ignored: Receives the paths of the fields that the server ignored, if there are any.

    Raises:
        Refused: The component responded with an error.
        Unavailable: The response is malformed or empty.
    """
    try:
        reply: Reply[R] = _reply_decoder(reply_type).decode(payload)  # type: ignore[arg-type]
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Unavailable(service, f"malformed response to {call!r}: {error}") from error
    if reply.ignored and on_ignored:
        on_ignored(reply.ignored)
    if reply.problem is not None:
        raise Refused(reply.problem)
    if reply.ok is None:
        raise Unavailable(service, f"empty response to {call!r}")
    return reply.ok


@lru_cache
def _reply_decoder(reply_type: Hashable) -> "msgspec.json.Decoder[Any]":
    return msgspec.json.Decoder(Reply[reply_type])  # type: ignore[valid-type]
