"""Timestamps in machine-readable output: RFC 3339 in UTC, with nanoseconds.

They are strings, because jq and JavaScript keep only 53 bits of a number and would lose digits.
"""

import re
from datetime import UTC, datetime
from typing import Final

_FRACTION_RE: Final = re.compile(r"\.(\d+)")


def format_rfc3339(unix_ns: int) -> str:
    """Return a time such as ``2026-01-31T12:00:00.000000001Z``. These sort chronologically."""
    seconds, nanoseconds = divmod(unix_ns, 10**9)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{nanoseconds:09}Z"


def parse_rfc3339(text: str) -> int:
    """Parse a timestamp into Unix time in ns. A timestamp without a zone is local time.

    Raises:
        ValueError: The text is not a valid timestamp.
    """
    fraction = _FRACTION_RE.search(text)
    seconds = int(datetime.fromisoformat(_FRACTION_RE.sub("", text, count=1)).timestamp())
    return seconds * 10**9 + (int(fraction[1][:9].ljust(9, "0")) if fraction else 0)
