"""Caches parsed policies, keyed by the record that is stored in etcd.

A policy that was parsed for a request is not parsed again when the etcd watch delivers it.
"""

from threading import Lock
from typing import Final

from cilia.contracts.tables import PolicyObject
from cilia.policy.language.parse import ParsedPolicy, decode_object

LIMIT: Final = 4 << 20
"""Maximum total length of the cached documents. One request can contain an entire directory."""


class ParseCache:
    """A cache of the most recent policies. Requests and the engine use it from different
    threads.
    """

    def __init__(self) -> None:
        self._known: dict[PolicyObject, ParsedPolicy] = {}
        self._characters = 0
        self._lock = Lock()

    def put(self, row: PolicyObject, parsed: ParsedPolicy) -> None:
        """Keep the policy that a row was made from."""
        with self._lock:
            if self._known.pop(row, None) is None:
                self._characters += len(row.document)
            self._known[row] = parsed
            while self._characters > LIMIT and len(self._known) > 1:
                oldest = next(iter(self._known))
                del self._known[oldest]
                self._characters -= len(oldest.document)

    def read(self, row: PolicyObject) -> ParsedPolicy:
        """Return a row's parsed policy.

        Raises:
            BadPolicy: This version cannot parse the stored text.
        """
        parsed = self._known.get(row)
        if parsed is None:
            parsed = decode_object(row)
            self.put(row, parsed)
        return parsed
