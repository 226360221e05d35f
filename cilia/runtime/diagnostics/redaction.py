"""Removes keys, passwords and tokens from text that leaves the cluster.

The primary protection is to collect only data known to be safe. Redaction covers free-form text,
such as logs.
"""

import re
from typing import Final

PLACEHOLDER: Final = "REDACTED"
_SECRET_NAMES: Final = r"(?:password|passwd|passphrase|secret|token|seed|api[_-]?key|private[_-]?key|credential)s?"
_PATTERNS: Final = tuple(
    (re.compile(pattern, re.DOTALL | re.IGNORECASE), replacement)
    for pattern, replacement in (
        (r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(-----END [A-Z ]*PRIVATE KEY-----|\Z)", PLACEHOLDER),
        (r"(?<=://)[^\s/@\"']+@", f"{PLACEHOLDER}@"),  # user and password of a URL
        (r"(?<![\w/])[\w.-]+:[^\s/@\"']+@(?=[\w\[])", f"{PLACEHOLDER}@"),  # the same without its scheme
        (r"\beyJ[\w-]{8,}\.[\w-]+\.[\w-]*", PLACEHOLDER),  # JSON web token
        (r"\b(authorization[\s\"'\\:=]+(?:(?:basic|bearer)\s+)?)[^\s\"',\\]+", rf"\1{PLACEHOLDER}"),
        (rf"({_SECRET_NAMES}[\"'\\]*\s*[=:]\s*[\"'\\]*)[^\s\"',&\\]+", rf"\1{PLACEHOLDER}"),
        (rf"(--[\w-]*{_SECRET_NAMES}\s+)[^\s\"',-][^\s\"',]*", rf"\1{PLACEHOLDER}"),
    )
)
_NKEY_SEED: Final = re.compile(r"\bS[ACNOUPX][A-Z2-7]{56}\b")
"""Matches a NATS NKey seed."""


def redact(text: str) -> str:
    """Replace secrets that have a known format, or that follow a name such as ``password``."""
    for pattern, replacement in _PATTERNS:
        text = pattern.sub(replacement, text)
    return _NKEY_SEED.sub(PLACEHOLDER, text)
