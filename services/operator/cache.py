"""Cache of the rows that the operator checks, and of its findings. One writer, no I/O."""

from collections.abc import Iterable
from typing import Any, Final

import msgspec

from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.tables import FINDINGS, Finding, Node, PolicyObject, Pool
from cilia.owner.cache import RowChange

_DECODERS: Final = {kind: msgspec.json.Decoder(kind) for kind in (Finding, Node, Pool, PolicyObject)}


class OperatorCache:
    """Rows of other services that the operator compares, and its own, by the rest of their keys."""

    def __init__(self, keys: Keys) -> None:
        self.findings: dict[str, Finding] = {}
        self.nodes: dict[str, Node] = {}
        self.pools: dict[str, Pool] = {}
        self.policies: dict[str, PolicyObject] = {}
        self._rows: dict[str, tuple[type[Any], dict[str, Any]]] = {
            keys.findings: (Finding, self.findings),
            keys.nodes: (Node, self.nodes),
            keys.pools: (Pool, self.pools),
            keys.policies: (PolicyObject, self.policies),
        }
        self.prefixes = tuple(self._rows)
        """Prefixes of the keys that it folds."""

    def clear(self) -> None:
        """Forget everything; the whole state follows."""
        for _, rows in self._rows.values():
            rows.clear()

    def put(self, key: str, value: bytes, revision: Revision) -> Iterable[RowChange[Any, Any]]:
        """Fold a written key in; return the changes of tables that it means."""
        return self._fold(key, value)

    def delete(self, key: str) -> Iterable[RowChange[Any, Any]]:
        """Fold a deleted key in; return the changes of tables that it means."""
        return self._fold(key, None)

    def _fold(self, key: str, value: bytes | None) -> Iterable[RowChange[Any, Any]]:
        for prefix, (kind, rows) in self._rows.items():
            if key.startswith(prefix):
                name = key.removeprefix(prefix)
                rows.pop(name, None)
                if value is not None:
                    rows[name] = _DECODERS[kind].decode(value)
                return (RowChange(FINDINGS, name, rows.get(name)),) if kind is Finding else ()
        return ()
