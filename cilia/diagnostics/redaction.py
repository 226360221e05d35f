"""Removes keys, passwords and tokens from text that leaves the cluster.

The primary protection is to collect only data known to be safe. Redaction covers free-form text,
such as logs.
"""

import re
from typing import Final

GONE: Final = "REDACTED"
_NAMES: Final = r"(?:password|passwd|passphrase|secret|token|seed|api[_-]?key|private[_-]?key|credential)s?"
_PATTERNS: Final = tuple(
    (re.compile(pattern, re.DOTALL | re.IGNORECASE), replacement)
    for pattern, replacement in (
        (r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(-----END [A-Z ]*PRIVATE KEY-----|\Z)", GONE),
        (r"(?<=://)[^\s/@\"']+@", f"{GONE}@"),  # user and password of a URL
        (r"(?<![\w/])[\w.-]+:[^\s/@\"']+@(?=[\w\[])", f"{GONE}@"),  # the same without its scheme
        (r"\beyJ[\w-]{8,}\.[\w-]+\.[\w-]*", GONE),  # JSON web token
        (r"\b(authorization[\s\"'\\:=]+(?:(?:basic|bearer)\s+)?)[^\s\"',\\]+", rf"\1{GONE}"),
        (rf"({_NAMES}[\"'\\]*\s*[=:]\s*[\"'\\]*)[^\s\"',&\\]+", rf"\1{GONE}"),
        (rf"(--[\w-]*{_NAMES}\s+)[^\s\"',-][^\s\"',]*", rf"\1{GONE}"),
    )
)
_SEED: Final = re.compile(r"\bS[ACNOUPX][A-Z2-7]{56}\b")
"""Matches a NATS NKey seed."""


def redact(text: str) -> str:
    """Replace secrets that have a known format, or that follow a name such as ``password``."""
    for pattern, replacement in _PATTERNS:
        text = pattern.sub(replacement, text)
    return _SEED.sub(GONE, text)
