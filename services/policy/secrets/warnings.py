"""Builds the warnings about missing secrets and expiring certificates in policies. No I/O."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

from cilia.contracts.tables import policy_name
from services.policy.secrets.store import StoredSecret

EXPIRY_SECONDS: Final = 14 * 86_400
MAX_WARNINGS: Final = 10


def describe_missing(name: str, users: Sequence[str]) -> Iterator[str]:
    """Yield a warning about a missing secret, if policies name it."""
    if users:
        others = f" and {len(users) - 1} more" if len(users) > 1 else ""
        yield f"secret {name} is missing; it is needed by policy {policy_name(users[0])}{others}"


def describe_locked(row: StoredSecret) -> Iterator[str]:
    """Yield a warning if a secret cannot be decrypted."""
    if row.locked:
        yield (
            f"secret {row.secret.name} cannot be decrypted, so rules that need it allow nothing: {row.locked}; "
            "restore the key (docs/guides/secrets.md), or apply the secret again"
        )


def describe_expiry(row: StoredSecret, now: float) -> Iterator[str]:
    """Yield a warning if a secret has expired, or will soon."""
    if row.expires_seconds is not None and row.expires_seconds < now + EXPIRY_SECONDS:
        verb, when = "expired" if row.expires_seconds < now else "expires", row.expires_seconds
        yield f"a certificate in secret {row.secret.name} {verb} on {datetime.fromtimestamp(when, UTC):%F %R} UTC"


def describe_all(users: Mapping[str, Sequence[str]], rows: Mapping[str, StoredSecret], now: float) -> tuple[str, ...]:
    """Return the warnings for ``cilia status``. The expiry of an unused secret has none."""
    found = [text for name in sorted(rows) for text in describe_locked(rows[name])]
    for name in sorted(users):
        found += describe_expiry(rows[name], now) if name in rows else describe_missing(name, users[name])
    if len(found) > MAX_WARNINGS:
        found[MAX_WARNINGS:] = ["more secrets are missing, cannot be decrypted or expire soon; see 'cilia secret list'"]
    return tuple(found)
