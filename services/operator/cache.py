"""Caches the nodes, pools and policies that the operator checks, and its stored warnings.

Only one task updates this cache. No I/O.
"""

from collections.abc import Iterable
from typing import Any, Final

import msgspec

from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.tables import FINDINGS, Finding, Node, PolicyObject, Pool
from cilia.store.replica.cache import RowChange

_DECODERS: Final = {kind: msgspec.json.Decoder(kind) for kind in (Finding, Node, Pool, PolicyObject)}


class OperatorCache:
    """The rows that the operator checks, and its own findings, by etcd key without the prefix."""

    def __init__(self, keys: Keys) -> None:
        self.findings: dict[str, Finding] = {}
        self.nodes: dict[str, Node] = {}
        self.pools: dict[str, Pool] = {}
        self.policies: dict[str, PolicyObject] = {}
        self.objects: dict[str, PolicyObject] = {}
        self._rows: dict[str, tuple[type[Any], dict[str, Any]]] = {
            keys.findings: (Finding, self.findings),
            keys.nodes: (Node, self.nodes),
            keys.pools: (Pool, self.pools),
            keys.policies: (PolicyObject, self.policies),
            keys.objects: (PolicyObject, self.objects),
        }
        self.prefixes = tuple(self._rows)
        """The etcd key prefixes that this cache needs."""

    def clear(self) -> None:
        """Discard all state before a full reload from etcd."""
        for _, rows in self._rows.values():
            rows.clear()

    def put(self, key: str, value: bytes, revision: Revision) -> Iterable[RowChange[Any, Any]]:
        """Apply a write of an etcd key, and return the resulting row changes."""
        return self._apply_event(key, value)

    def delete(self, key: str) -> Iterable[RowChange[Any, Any]]:
        """Apply the deletion of an etcd key, and return the resulting row changes."""
        return self._apply_event(key, None)

    def _apply_event(self, key: str, value: bytes | None) -> Iterable[RowChange[Any, Any]]:
        for prefix, (kind, rows) in self._rows.items():
            if key.startswith(prefix):
                name = key.removeprefix(prefix)
                rows.pop(name, None)
                if value is not None:
                    rows[name] = _DECODERS[kind].decode(value)
                return (RowChange(FINDINGS, name, rows.get(name)),) if kind is Finding else ()
        return ()
