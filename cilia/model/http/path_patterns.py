"""Builds RE2 expressions that match one URL path, or a group of similar URL paths."""

import re
from typing import Final

ANY_QUERY: Final = r"(\?.*)?"
"""Ends a path's expression, because rules match a path together with its query."""
ANY_SEGMENT: Final = "[^/?]*"
ANY_REST: Final = ".*"
_SPECIAL_CHARS: Final = re.compile(r"[\\.+*?()|\[\]{}^$]")
_ID_PATTERNS: Final = (
    (re.compile(r"[0-9]+"), "[0-9]+"),
    (re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"), "[0-9a-fA-F-]{36}"),
    (re.compile(r"[0-9a-fA-F]{16,}"), "[0-9a-fA-F]{16,}"),
)


def escape(text: str) -> str:
    """Return an expression for exactly this text. Unlike ``re.escape``, it keeps dashes plain."""
    return _SPECIAL_CHARS.sub(r"\\\g<0>", text)


def with_any_ids(path: str) -> str:
    """Return an expression for a path with any value in each number, UUID or long hex segment."""
    return "/".join(
        next((pattern for kind, pattern in _ID_PATTERNS if kind.fullmatch(segment)), None) or escape(segment)
        for segment in path.split("/")
    )


def with_any_query(expression: str) -> str:
    """Return a path's expression so that it also matches with a query."""
    return expression if expression.endswith(ANY_REST) else expression + ANY_QUERY
