"""Errors in policies and in queries about them.

``PolicyError``
    ``BadPolicy``       the policy is invalid; names file, line, column, field and value
        ``NotEnforced``  the policy is valid, but the data plane cannot enforce it yet
"""

import re
from typing import Final

_SECRET_DATA: Final = re.compile(r"(items\[\d+\]\.)?(data|stringData)\b")
"""Path of the values of a Secret, which may share a file with policies."""


class PolicyError(Exception):
    """Root of this package's errors."""


class BadPolicy(PolicyError):
    """A document is invalid.

    Attributes:
        source: The name of the input, such as ``web.yaml``.
        path: The field, such as ``spec.ingress[0].toPorts[0].ports[0].port``; empty if the error
            concerns the entire document.
        value: The field's value, shortened.
        reason: Why the value is invalid.
        line, column: The field's position, counted from 1; 0 if unknown.
        without_place: The message without file and position, for a user who never saw the input.
        others: Further errors that were found in the same object.
    """

    def __init__(
        self, *, source: str, path: str, value: object, reason: str, place: tuple[int, int] = (0, 0), name: str = ""
    ) -> None:
        if data := _SECRET_DATA.match(path):
            path, value, reason = data[0], None, without_anchor(reason)
        self.source, self.path, self.reason, self.value = source, path, reason, _shorten(value)
        self.line, self.column = place
        self.others: list[BadPolicy] = []
        where = f"{source}:{self.line}:{self.column}" if self.line else source
        is_telling = (
            path and value is not None and not isinstance(value, dict | list) and not _quotes(reason, self.value)
        )
        self.without_place = ": ".join(filter(None, (path, self.value if is_telling else "", reason)))
        text = ": ".join(filter(None, (where, self.without_place)))
        super().__init__(f"{text} (in {name})" if name else text)


class NotEnforced(BadPolicy):
    """A field is valid but has no effect yet. Accepting it silently would mislead the user."""


def without_anchor(reason: str) -> str:
    """Remove an anchor's name: YAML reads an unquoted password that starts with ``*`` as one."""
    return re.sub(r"^the anchor '.*'", "the anchor", reason)


def _quotes(reason: str, value: str) -> bool:
    """Return True if a reason already quotes a value. A part of a longer number does not count."""
    return re.search(rf"(?<!\d){re.escape(value)}(?!\d)", reason) is not None


def _shorten(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 80 else f"{text[:77]}..."
