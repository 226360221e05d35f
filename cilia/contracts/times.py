"""Times as text for programs: RFC 3339 in UTC, to the nanosecond.

As numbers they would lose their last digits in jq and JavaScript, which keep 53 bits.
"""

import re
from datetime import UTC, datetime
from typing import Final

_FRACTION: Final = re.compile(r"\.(\d+)")


def format_rfc3339(unix_ns: int) -> str:
    """Return a time such as ``2026-01-31T12:00:00.000000001Z``; such texts sort as times do."""
    seconds, nanoseconds = divmod(unix_ns, 10**9)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{nanoseconds:09}Z"


def parse_rfc3339(text: str) -> int:
    """Return Unix time in ns; a time without a zone is local.

    Raises:
        ValueError: The text is no time.
    """
    fraction = _FRACTION.search(text)
    seconds = int(datetime.fromisoformat(_FRACTION.sub("", text, count=1)).timestamp())
    return seconds * 10**9 + (int(fraction[1][:9].ljust(9, "0")) if fraction else 0)
