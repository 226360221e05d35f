"""Reads files whose Gateways, routes and Ingresses may belong to other controllers.

Beside a policy or a Service, those of other controllers are skipped. On their own, and with
``--strict``, they are always read.
"""

import argparse
import asyncio
import json
from collections.abc import Collection
from contextlib import AsyncExitStack
from functools import partial
from typing import TypeVar

from cilia.cli.commands.kubernetes.choice import is_kubernetes
from cilia.cli.commands.policy.clusters import open_sessions
from cilia.cli.commands.policy.files import read_files
from cilia.cli.commands.session import open_session
from cilia.client.session import Session
from cilia.contracts.kinds import KINDS, kind_of
from cilia.contracts.loadbalancer import LOADBALANCER_GET, GetObjects
from cilia.contracts.origins import is_imported
from cilia.manifests.documents import Value
from cilia.model.gateway.ownership import PARENT_KINDS, choose_own, key_of
from cilia.model.policy.language.manifests import Manifests
from cilia.runtime.errors import Unavailable

T = TypeVar("T")
_KUBERNETES = "on Kubernetes, use kubectl for it"


class _NotApplicable(Exception):
    """The cluster takes no gateway objects from files."""


def read_own_files(arguments: argparse.Namespace, manifests: Manifests[T], *, only_stored: bool) -> dict[str, T]:
    """Read the objects of ``-f``, but skip the gateway objects that are not meant for Cilia.

    Args:
        only_stored: The command needs existing objects, so it skips those that were never stored.
    """
    manifests.postpones = not manifests.strict
    return read_files(arguments, manifests, partial(_finish, arguments, manifests, only_stored=only_stored))


def _finish(arguments: argparse.Namespace, manifests: Manifests[T], *, only_stored: bool) -> None:
    keys = [key_of(at.value, manifests.namespace) for at in manifests.postponed]
    given = {key: at.value for key, at in zip(keys, manifests.postponed, strict=True)}
    own, reason = set(keys), ""
    if keys and manifests.objects:
        try:
            stored, reason = _look_up(arguments, manifests, {*map(kind_of, keys)} & KINDS.keys())
        except _NotApplicable as error:
            own, reason = set(), str(error)
        else:
            own = choose_own(given, stored or {})
            if only_stored and stored is not None:
                own, reason = set(stored), "Cilia does not store it"
    for key, at in zip(keys, manifests.postponed, strict=True):
        manifests.read_postponed(at, "" if key in own else f"{key} was skipped: {reason}")


def _look_up(
    arguments: argparse.Namespace, manifests: Manifests[T], kinds: set[str]
) -> tuple[dict[str, Value] | None, str]:
    """Return the stored objects, if they can be known, and the reason for skipping an object."""
    if manifests.errors or arguments.noun == "validate" or getattr(arguments, "dry_run", "") == "client":
        return None, "checking whether it belongs to a class or a Gateway of Cilia requires a cluster"
    if is_kubernetes(arguments):
        raise _NotApplicable(_KUBERNETES)
    try:
        stored = asyncio.run(_read_clusters(arguments, kinds.union(PARENT_KINDS)))
    except Unavailable as error:
        if any(KINDS[kind_of(key)].owner != "policy" for key in manifests.objects):
            raise
        return None, f"failed to ask whether it belongs to Cilia: {error}"  # policies need no loadbalancer
    return stored, "it belongs to no class or Gateway of Cilia; to store it anyway, apply it on its own"


async def _read_clusters(arguments: argparse.Namespace, kinds: Collection[str]) -> dict[str, Value]:
    async with AsyncExitStack() as stack:
        if getattr(arguments, "clusters", None):
            sessions = await open_sessions(arguments, stack)
        else:
            sessions = [await stack.enter_async_context(open_session(arguments))]
        return {key: body for each in sessions for key, body in (await _read_stored(each, kinds)).items()}


async def _read_stored(session: Session, kinds: Collection[str]) -> dict[str, Value]:
    found: dict[str, Value] = {}
    while True:
        request = GetObjects(kinds=tuple(sorted(kinds)), after=max(found, default=""))
        page = await session.call(LOADBALANCER_GET, request)
        if any(is_imported(each.author) for each in page.documents.values()):
            raise _NotApplicable(_KUBERNETES)
        found |= {key: json.loads(each.document) for key, each in page.documents.items()}
        if not page.has_more:
            return found
