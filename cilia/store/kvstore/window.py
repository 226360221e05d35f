"""Speeds up paginated etcd reads by requesting a narrow key range for each page. No I/O.

etcd visits every key of a range to count it, whatever the request's limit. Asking for the whole
rest of a prefix each time therefore takes quadratic time. Instead, keys are treated as numbers, and
the density of one page predicts where the next pages end. A wrong prediction only costs time,
because the ranges are contiguous.
"""

from typing import Any, Final

FULL_RANGE_KEYS: Final = 20_000
"""Number of remaining keys up to which a request covers all of them."""
GROWTH_FACTOR: Final = 4
MAX_MISSES: Final = 16
"""Number of consecutive sparse ranges after which a request covers all remaining keys."""
KEY_BYTES: Final = 512
"""Number of leading bytes of a key that are used to convert it to an integer."""


class RangeWindow:
    """The range [``start``, ``end``) of the next request."""

    def __init__(self, start: bytes, end: bytes) -> None:
        self.start, self.end = start, end
        self._final = end
        self._remaining = self._width = self._misses = 0

    def advance(self, response: Any, limit: int) -> bool:
        """Move past etcd's RangeResponse. Return False if it was the last one."""
        kvs = response.kvs
        if self.end == self._final:
            if not response.more:
                return False
            self._remaining = response.count
        self._remaining -= len(kvs)
        self.start = kvs[-1].key + b"\0" if response.more else self.end
        self._misses = 0 if response.more or 2 * len(kvs) > limit else self._misses + 1
        if response.more:
            # The denser half counts, because the other may span a gap such as that from 199 to 200.
            first, middle, last = (_key_to_int(kvs[at].key) for at in (0, len(kvs) // 2, -1))
            self._width = GROWTH_FACTOR * min(middle - first, last - middle)
        elif self._misses:
            self._width *= GROWTH_FACTOR
        self.end = self._predict_end()
        return True

    def _predict_end(self) -> bytes:
        end = _key_to_int(self.start) + self._width
        if self._remaining <= FULL_RANGE_KEYS or self._misses > MAX_MISSES or self._width <= 0:
            return self._final
        return end.to_bytes(KEY_BYTES).rstrip(b"\0") if end < _key_to_int(self._final) else self._final


def _key_to_int(key: bytes) -> int:
    return int.from_bytes(key[:KEY_BYTES].ljust(KEY_BYTES, b"\0"))
