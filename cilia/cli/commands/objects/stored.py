"""Selects stored objects for ``cilia get`` and ``cilia delete``."""

import argparse
from collections.abc import Mapping, Sequence

from msgspec import Struct

from cilia.cli.commands.policy.names import is_selected
from cilia.contracts.kinds import KINDS, kind_of
from cilia.contracts.names import display_key, suggest
from cilia.contracts.service_objects import ServiceObject
from cilia.contracts.tables import PolicyObject
from cilia.runtime.errors import BadInput

Row = PolicyObject | ServiceObject


class StoredObject(Struct, frozen=True):
    """An object as it was applied."""

    key: str
    kind: str
    namespace: str
    name: str
    author: str
    applied_ns: int
    document: str


def key_of(name: str, kind: str, namespace: str | None) -> str:
    """Return the key of ``[Kind/][namespace/]name``, with the given kind and namespace as defaults.

    A kind in the name must be capitalised, which distinguishes it from a namespace.
    """
    first, _, rest = name.partition("/")
    if rest and first in KINDS:
        kind, name = first, rest
    scope = "" if kind in KINDS and not KINDS[kind].is_namespaced else namespace or "default"
    return f"{kind}/{name}" if "/" in name else f"{kind}/{scope}/{name}"


def select_objects(arguments: argparse.Namespace, rows: Mapping[str, Row], keys: Sequence[str]) -> list[StoredObject]:
    """Return the objects that ``-l`` selects among ``keys``, or else in the scope of ``-n``.

    Raises:
        BadInput: A key does not exist, and ``--ignore-not-found`` is not given.
    """
    stored = {key: _stored_object(key, rows[key]) for key in sorted(rows)}
    for key in keys:
        if key not in stored and not arguments.ignore_not_found:
            name = display_key(key)
            hint = suggest(name, map(display_key, stored)) or f"; 'cilia get {kind_of(key).lower()}' lists all"
            raise BadInput(name, f"not found{hint}")
    if keys:
        found = [stored[key] for key in dict.fromkeys(keys) if key in stored]
    else:
        found = [
            each for each in stored.values() if not each.namespace or arguments.namespace in (None, each.namespace)
        ]
    return [each for each in found if is_selected(arguments, each.document)]


def _stored_object(key: str, row: Row) -> StoredObject:
    namespace, _, name = key.partition("/")[2].partition("/")
    return StoredObject(key, kind_of(key), namespace, name, row.author, row.applied_ns, row.document)
