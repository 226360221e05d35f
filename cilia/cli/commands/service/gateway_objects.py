"""Reads files whose Gateways, routes and Ingresses may belong to other controllers.

Beside a policy or a Service, an object is skipped if the input proves it another controller's.
All others are read, because a route or a BackendTLSPolicy may be applied before its Gateway. With
``--strict``, and on their own, all are read.
"""

import argparse
import asyncio
import json
from collections.abc import Collection
from contextlib import AsyncExitStack
from functools import partial
from typing import Final, TypeVar

from cilia.cli.commands.kubernetes.choice import is_kubernetes
from cilia.cli.commands.policy.clusters import open_sessions
from cilia.cli.commands.policy.files import read_files
from cilia.cli.commands.session import open_session
from cilia.client.session import Session
from cilia.contracts.kinds import KINDS, kind_of
from cilia.contracts.loadbalancer import LOADBALANCER_GET, GetObjects
from cilia.contracts.origins import is_imported
from cilia.contracts.tables import PolicyObject
from cilia.manifests.documents import Value
from cilia.model.gateway.ownership import PARENT_KINDS, find_foreign, find_unattached, key_of
from cilia.model.policy.language.manifests import Manifests
from cilia.runtime.errors import BadInput

T = TypeVar("T")
_KUBERNETES: Final = "on Kubernetes, use kubectl for it"
_TLS_POLICY: Final = "BackendTLSPolicy"


def read_own_files(arguments: argparse.Namespace, manifests: Manifests[T], *, only_stored: bool) -> dict[str, T]:
    """Read the objects of ``-f``, but skip the gateway objects that are not meant for Cilia.

    It sets ``arguments.unattached`` to the keys of those that lead to no class of Cilia so far.

    Args:
        only_stored: The command needs existing objects, so it skips those that were never stored.
    """
    manifests.postpones = not manifests.strict
    return read_files(arguments, manifests, partial(_finish, arguments, manifests, only_stored=only_stored))


def _finish(arguments: argparse.Namespace, manifests: Manifests[T], *, only_stored: bool) -> None:
    keys = [key_of(at.value, manifests.namespace) for at in manifests.postponed]
    given = {key: at.value for key, at in zip(keys, manifests.postponed, strict=True)}
    is_mixed = bool(keys and manifests.objects)
    skipped = _choose_skipped(arguments, manifests, given, only_stored=only_stored) if is_mixed else {}
    for key, at in zip(keys, manifests.postponed, strict=True):
        manifests.read_postponed(at, f"{key} was skipped: {skipped[key]}" if key in skipped else "")


def _choose_skipped(
    arguments: argparse.Namespace, manifests: Manifests[T], given: dict[str, Value], *, only_stored: bool
) -> dict[str, str]:
    """Return the keys of the objects to skip, each with the reason."""
    foreign = dict.fromkeys(find_foreign(given), "it belongs to another controller; to store it, apply it on its own")
    if manifests.errors or arguments.noun == "validate" or getattr(arguments, "dry_run", "") == "client":
        return foreign
    policies = [] if only_stored else [key for key in given if kind_of(key) == _TLS_POLICY]
    if is_kubernetes(arguments) and not policies:
        return dict.fromkeys(given, _KUBERNETES)
    rows = asyncio.run(_read_clusters(arguments, {*map(kind_of, given), *PARENT_KINDS} & KINDS.keys()))
    imported = {key for key, row in rows.items() if is_imported(row.author)}
    if imported and (missing := [key for key in policies if key not in imported]):
        raise BadInput(missing[0], f"without it, gateways send clear text to its Services; {_KUBERNETES} first")
    if imported or is_kubernetes(arguments):
        return dict.fromkeys(given, _KUBERNETES)
    if only_stored:
        return dict.fromkeys(given.keys() - rows.keys(), "Cilia does not store it")
    arguments.unattached = find_unattached(given, {key: json.loads(row.document) for key, row in rows.items()})
    return {key: reason for key, reason in foreign.items() if key not in rows}


async def _read_clusters(arguments: argparse.Namespace, kinds: Collection[str]) -> dict[str, PolicyObject]:
    async with AsyncExitStack() as stack:
        if getattr(arguments, "clusters", None):
            sessions = await open_sessions(arguments, stack)
        else:
            sessions = [await stack.enter_async_context(open_session(arguments))]
        return {key: row for each in sessions for key, row in (await _read_stored(each, kinds)).items()}


async def _read_stored(session: Session, kinds: Collection[str]) -> dict[str, PolicyObject]:
    found: dict[str, PolicyObject] = {}
    while True:
        request = GetObjects(kinds=tuple(sorted(kinds)), after=max(found, default=""))
        page = await session.call(LOADBALANCER_GET, request)
        found |= page.documents
        if not page.has_more:
            return found
