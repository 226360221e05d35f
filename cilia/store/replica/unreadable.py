"""Skips etcd values that cannot be decoded, because they are corrupt or from another version.

Each such value is logged once, and is not published to subscribers.
"""

import logging
import zlib
from collections.abc import Callable
from typing import Final, TypeVar

import msgspec

from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Refused

T = TypeVar("T")
MAX_REPORTED_KEYS: Final = 20

log = logging.getLogger(__name__)


class Unreadable:
    """Keys whose values can't be read; ``len`` counts them, for the metrics."""

    def __init__(self) -> None:
        self._keys: set[str] = set()

    def __len__(self) -> int:
        return len(self._keys)

    def __contains__(self, key: str) -> bool:
        return key in self._keys

    def sample(self) -> tuple[str, ...]:
        """Return the first keys in alphabetical order, for ``cilia status``."""
        return tuple(sorted(self._keys)[:MAX_REPORTED_KEYS])

    def clear(self) -> None:
        """Forget all keys before a full reload from etcd."""
        self._keys.clear()

    def guard(self, key: str, read: Callable[[], T], default: T) -> T:
        """Return the result of ``read``, or record the key and return ``default`` if it fails."""
        try:
            value = read()
        except (ValueError, msgspec.MsgspecError, zlib.error, Refused) as error:
            if key not in self._keys:
                log.error("the value of etcd key %s can't be read, so it is ignored: %s", key, error)
            self._keys.add(key)
            return default
        self._keys.discard(key)
        return value


def register_unreadable(metrics: Metrics, unreadable: Unreadable) -> None:
    """Register the metric that counts unreadable values."""
    metrics.gauge(
        "unreadable_values", "unreadable values in etcd that are ignored; the log names them", lambda: len(unreadable)
    )
