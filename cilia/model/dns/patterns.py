"""Name patterns of ``toFQDNs`` and DNS rules. A ``matchName`` is a pattern without a star.

Case is ignored and the final dot is optional. ``*`` is any number of letters, digits, ``-`` and
``_``, but no dot. A leading ``**.`` is one or more labels. Stars alone match every name.
"""

import re
from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Final

EVERY_NAME: Final = "*"
SUBDOMAINS: Final = "**."
LABEL_CHARACTERS: Final = "abcdefghijklmnopqrstuvwxyz0123456789-_"
MAX_LIST_BYTES: Final = 400_000
"""Maximum size of one pattern list, counted as its characters plus 8 bytes per pattern. See
:func:`count_bytes`.
"""
_STARS_RE: Final = re.compile(r"\*+")
_LEADING_STARS: Final = re.compile(r"\*{2,}\.")
_PLAIN_NAME: Final = re.compile(r"[-_a-z0-9.]*")


def normalize_name(name: str) -> str:
    """Return a name in lower case and without its final dot. The root is the empty string."""
    return name.lower().removesuffix(".")


def normalize_pattern(pattern: str) -> str:
    """Return a pattern as :func:`normalize_name` does, and without redundant stars."""
    pattern = normalize_name(pattern)
    if leading := _LEADING_STARS.match(pattern):
        return SUBDOMAINS + _STARS_RE.sub("*", pattern[leading.end() :])
    return _STARS_RE.sub("*", pattern)


def count_bytes(pattern: str) -> int:
    """Return the maximum size of a pattern and its policy cookie in a message."""
    return len(pattern) + 8


def size_problem(patterns: Iterable[str]) -> str:
    """Return why a list of patterns is too large, or the empty string if it is not."""
    if sum(map(count_bytes, patterns)) <= MAX_LIST_BYTES:
        return ""
    return f"the DNS name patterns of one port take more than {MAX_LIST_BYTES:,} bytes; use fewer patterns"


def matches(pattern: str, name: str) -> bool:
    """Return True if a normalized pattern matches a normalized name."""
    if pattern == EVERY_NAME:
        return True
    if "*" not in pattern:
        return pattern == name
    wanted, labels = pattern.removeprefix(SUBDOMAINS).split("."), name.split(".")
    has_depth = len(labels) > len(wanted) if pattern.startswith(SUBDOMAINS) else len(labels) == len(wanted)
    return has_depth and bool(_PLAIN_NAME.fullmatch(name)) and all(map(fnmatchcase, labels[-len(wanted) :], wanted))
