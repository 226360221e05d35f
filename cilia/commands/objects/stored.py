"""Looks up stored policies, Services and pools for ``cilia get`` and ``cilia delete``."""

import argparse
from collections.abc import AsyncIterator, Mapping, Sequence, Set

from msgspec import Struct

from cilia.balancing.parse import KINDS as SERVICE_KINDS
from cilia.client.session import Session
from cilia.contracts.kinds import KINDS
from cilia.contracts.loadbalancer import LOADBALANCER_GET, GetObjects
from cilia.contracts.names import display_key, suggest
from cilia.contracts.service_objects import ServiceObject
from cilia.contracts.tables import POLICIES, PolicyObject
from cilia.errors import BadInput, Failure
from cilia.policy.stored.recovery import decode_document, lenient_mapping


class StoredObject(Struct, frozen=True):
    """An object as it was applied."""

    key: str
    kind: str
    namespace: str
    name: str
    author: str
    applied_ns: int
    document: str


def kind_of(key: str) -> str:
    """Return the kind in an object's key."""
    return key.partition("/")[0]


def key_of(name: str, kind: str, namespace: str | None) -> str:
    """Return the key of ``[Kind/][namespace/]name``, with the given kind and namespace as defaults.

    A kind in the name must be capitalised, which distinguishes it from a namespace.
    """
    first, _, rest = name.partition("/")
    if rest and first in KINDS:
        kind, name = first, rest
    scope = "" if kind in KINDS and not KINDS[kind].is_namespaced else namespace or "default"
    return f"{kind}/{name}" if "/" in name else f"{kind}/{scope}/{name}"


async def read_stored(session: Session, kinds: Set[str]) -> dict[str, StoredObject]:
    """Return all objects of some kinds by key. Only the components that store them are needed."""
    rows: dict[str, PolicyObject | ServiceObject] = {}
    if kinds - SERVICE_KINDS.keys():
        policies = await session.read(POLICIES)
        rows.update(policies)
    if service_kinds := tuple(sorted(kinds & SERVICE_KINDS.keys())):
        rows |= {each.spec.key: each async for each in _list_services(session, service_kinds)}
    return {key: _stored(key, rows[key]) for key in sorted(rows) if kind_of(key) in kinds}


def select_objects(
    arguments: argparse.Namespace, stored: Mapping[str, StoredObject], keys: Sequence[str]
) -> list[StoredObject]:
    """Return the objects that ``-l`` selects among ``keys``, or else in the scope of ``-n``.

    Raises:
        BadInput: A key does not exist, and ``--ignore-not-found`` is not given.
    """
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
    return [each for each in found if not arguments.selector.terms or arguments.selector.selects(_labels(each))]


async def _list_services(session: Session, kinds: tuple[str, ...]) -> AsyncIterator[ServiceObject]:
    after = ""
    while True:
        page = await session.call(LOADBALANCER_GET, GetObjects(kinds=kinds, after=after))
        if page.has_more is None:
            raise Failure("the loadbalancer component is too old to list objects; upgrade it, or use 'cilia service'")
        for each in page.objects:
            yield each
        if not page.has_more:
            return
        after = page.objects[-1].spec.key


def _stored(key: str, row: PolicyObject | ServiceObject) -> StoredObject:
    namespace, _, name = key.partition("/")[2].partition("/")
    return StoredObject(key, kind_of(key), namespace, name, row.author, row.applied_ns, row.document)


def _labels(stored: StoredObject) -> list[str]:
    labels = lenient_mapping(decode_document(stored.document), "metadata", "labels")
    return [f"{key}={value}" for key, value in labels.items()]
