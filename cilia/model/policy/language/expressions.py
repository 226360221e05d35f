"""Checks the regular expressions of HTTP rules with RE2, the library that Envoy uses."""

import re
from functools import lru_cache
from typing import Final

from cilia.manifests.documents import Field

MAX_PROGRAM_SIZE: Final = 10_000
"""Maximum number of RE2 instructions of a regular expression. Envoy's own limit must be higher."""
MAX_LENGTH: Final = 8192
"""Maximum number of characters in a regular expression."""


def read_expression(at: Field) -> str:
    """Read an expression that Envoy accepts."""
    if problem := _find_problem(at.text()):
        at.refuse(problem)
    return at.text()


def check_syntax(at: Field) -> None:
    """Refuse an expression that neither RE2 nor Python accepts. Stored policies may have either."""
    if problem := _find_problem(at.text()):
        try:
            re.compile(at.text())
        except (re.error, OverflowError, RecursionError):
            at.refuse(problem)


def _find_problem(text: str) -> str:
    if len(text) > MAX_LENGTH:
        return f"has {len(text):,} characters; at most {MAX_LENGTH:,} are allowed"
    return _compile(text)


@lru_cache(maxsize=1024)
def _compile(text: str) -> str:
    import re2

    options = re2.Options()
    options.log_errors = False
    try:
        size = re2.compile(text, options).programsize
    except UnicodeError:
        return "is not a valid regular expression: it contains invalid Unicode"
    except re2.error as error:
        return f"is not a valid regular expression in RE2's syntax: {error.args[0].decode(errors='replace')}"
    if size > MAX_PROGRAM_SIZE:
        return f"compiles to {size:,} instructions; at most {MAX_PROGRAM_SIZE:,} are allowed, so use fewer repetitions"
    return ""
