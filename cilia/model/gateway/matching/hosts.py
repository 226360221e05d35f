"""Compares host names. A *pattern* is a name, ``*.`` and a suffix, or empty for every name."""

import re
from collections.abc import Collection, Container, Iterator
from typing import Final

MAX_LISTED_LISTENERS: Final = 64
"""To tell 404 from 421, each HTTPS listener's route table lists the other listeners of its port.
That is quadratic, so a port with more listeners responds with 421 in both cases.
"""
_PORT: Final = re.compile(r":\d+$")


def normalise_host(authority: str) -> str:
    """Return the name in a Host header, in lower case and without a port or a trailing dot."""
    return _PORT.sub("", authority).removesuffix(".").lower()


def covering_patterns(host: str) -> Iterator[str]:
    """Yield the patterns that cover a name or a pattern, the most specific first."""
    if host:
        yield host
    suffix = host.removeprefix("*.")
    while suffix := suffix.partition(".")[2]:
        yield f"*.{suffix}"
    yield ""


def best_pattern(host: str, patterns: Container[str]) -> str | None:
    """Return the most specific of the patterns that covers a name or a pattern."""
    return next((each for each in covering_patterns(host) if each in patterns), None)


def host_rank(pattern: str) -> tuple[bool, int]:
    """Return a key that sorts names first, and then longer wildcards."""
    return not pattern or pattern.startswith("*"), -len(pattern)


def misdirects_all_hosts(listeners: Collection[str]) -> bool:
    """Return True if the HTTPS listeners of a port respond with 421 to every foreign host."""
    return "" in listeners or len(listeners) > MAX_LISTED_LISTENERS
