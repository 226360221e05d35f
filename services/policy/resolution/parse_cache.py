"""Caches parsed policies, one version of each.

A policy that was parsed for a request is not parsed again when the etcd watch delivers it.
"""

from threading import Lock
from typing import Final

from cilia.contracts.tables import PolicyObject, policy_object_key
from cilia.model.policy.language.parse import ParsedPolicy, decode_object

LIMIT: Final = 4 << 20
"""Maximum total length of the cached documents. One request can contain an entire directory."""


class ParseCache:
    """A cache of the most recent policies. Requests and the engine use it from different threads.

    A policy's new version replaces the previous one, so that edits do not fill the cache.
    """

    def __init__(self) -> None:
        self._known: dict[str, tuple[str, ParsedPolicy]] = {}
        """The document and its parsed form, by the policy's key."""
        self._characters = 0
        self._lock = Lock()

    def put(self, row: PolicyObject, parsed: ParsedPolicy) -> None:
        """Keep the policy that a row was made from."""
        key = policy_object_key(row.kind, row.namespace, row.name)
        with self._lock:
            self._forget(key)
            self._known[key] = row.document, parsed
            self._characters += len(row.document)
            while self._characters > LIMIT and len(self._known) > 1:
                self._forget(next(iter(self._known)))

    def read(self, row: PolicyObject) -> ParsedPolicy:
        """Return a row's parsed policy.

        Raises:
            BadPolicy: This version cannot parse the stored text.
        """
        known = self._known.get(policy_object_key(row.kind, row.namespace, row.name))
        if known and known[0] == row.document:
            return known[1]
        parsed = decode_object(row)
        self.put(row, parsed)
        return parsed

    def _forget(self, key: str) -> None:
        if known := self._known.pop(key, None):
            self._characters -= len(known[0])
