"""Gives the commands one interface to each component that stores objects."""

import argparse
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final, Generic, TypeVar

from msgspec.structs import replace

from cilia.cli.commands.objects.stored import Row, key_of, select_objects
from cilia.cli.commands.policy.apply import ValidObject, check_policies, dry_run_delete
from cilia.cli.commands.policy.changes import ChangeReport, follow_change, request_to_store
from cilia.cli.commands.policy.host_check import check_hosts
from cilia.cli.commands.service.changes import (
    ServicesReport,
    check_services,
    follow_services,
    request_to_apply,
    send_change,
)
from cilia.client.session import Session
from cilia.contracts.kinds import kind_of
from cilia.contracts.loadbalancer import (
    LOADBALANCER_APPLY,
    LOADBALANCER_DELETE,
    LOADBALANCER_GET,
    DeleteServices,
    GetObjects,
    ServicesChanged,
)
from cilia.contracts.policies import POLICY_APPLY, POLICY_DELETE, ApplyPolicies, DeletePolicies, PoliciesChanged
from cilia.contracts.service_objects import ServiceObject
from cilia.contracts.tables import POLICIES
from cilia.model.balancing.manifests import ServiceManifests
from cilia.model.policy.language.manifests import Manifests, PolicyManifests
from cilia.model.policy.language.parse import ParsedPolicy

T = TypeVar("T")
R = TypeVar("R")
Send = Callable[[bool], Awaitable[R]]
"""Sends a prepared change. Its argument is True for a dry run."""


@dataclass(frozen=True)
class Store(Generic[T, R]):
    """A component that stores parsed objects ``T``, and responds to a change with ``R``."""

    field: str
    """Its field in a JSON report."""
    contents: str
    """The name of its objects in messages."""
    manifests: type[Manifests[T]]
    check: Callable[[Collection[T]], list[ValidObject]]
    read: Callable[[Session, Collection[str]], Awaitable[Mapping[str, Row]]]
    """Returns the objects of the given kinds, by key."""
    apply: Callable[[argparse.Namespace, Session, Collection[T]], Send[R]]
    delete: Callable[[argparse.Namespace, Session], Awaitable[Send[R] | None]]
    """Prepares to delete what the arguments select; None if there is nothing to report."""
    follow: Callable[[argparse.Namespace, Session, R], Awaitable[ChangeReport | ServicesReport]]


async def _read_policies(session: Session, kinds: Collection[str]) -> Mapping[str, Row]:
    return {key: row for key, row in (await session.read(POLICIES)).items() if kind_of(key) in kinds}


def _apply_policies(
    arguments: argparse.Namespace, session: Session, objects: Collection[ParsedPolicy]
) -> Send[PoliciesChanged]:
    request = request_to_store(arguments, session, documents=[each.document for each in objects], cause="apply")
    checked: ApplyPolicies | None = None

    async def send(is_dry: bool) -> PoliciesChanged:
        nonlocal checked
        checked = checked or await check_hosts(arguments, session, request)
        return await session.change(POLICY_APPLY, replace(checked, dry_run=is_dry))

    return send


async def _delete_policies(arguments: argparse.Namespace, session: Session) -> Send[PoliciesChanged]:
    planned, request = await dry_run_delete(arguments, session)

    async def send(is_dry: bool) -> PoliciesChanged:
        if is_dry or not isinstance(request, DeletePolicies):
            return planned
        return await session.change(POLICY_DELETE, request)

    return send


async def _read_services(session: Session, kinds: Collection[str]) -> Mapping[str, Row]:
    rows: dict[str, Row] = {}
    while True:
        page = await session.call(LOADBALANCER_GET, GetObjects(kinds=tuple(sorted(kinds)), after=max(rows, default="")))
        rows |= {each.spec.key: each for each in page.objects}
        rows |= page.documents
        if not page.has_more:
            return {key: row for key, row in rows.items() if kind_of(key) in kinds}


def _apply_services(
    arguments: argparse.Namespace, session: Session, objects: Collection[ServiceObject]
) -> Send[ServicesChanged]:
    request = request_to_apply(arguments, session, objects)
    return lambda is_dry: send_change(session, LOADBALANCER_APPLY, replace(request, dry_run=is_dry))


async def _delete_services(arguments: argparse.Namespace, session: Session) -> Send[ServicesChanged] | None:
    keys = [key_of(name, arguments.kind, arguments.namespace) for name in arguments.names]
    stored = await _read_services(session, {*map(kind_of, keys)} or {arguments.kind})
    if not (found := tuple(each.key for each in select_objects(arguments, stored, keys))):
        return None
    request = DeleteServices(found, session.person, arguments.message)
    return lambda is_dry: send_change(session, LOADBALANCER_DELETE, replace(request, dry_run=is_dry))


_POLICY: Final = Store(
    "policies",
    "policies",
    PolicyManifests,
    check_policies,
    _read_policies,
    _apply_policies,
    _delete_policies,
    follow_change,
)
_LOADBALANCER: Final = Store(
    "services",
    "Services and related objects",
    ServiceManifests,
    check_services,
    _read_services,
    _apply_services,
    _delete_services,
    follow_services,
)
STORES: Final[dict[str, Store[Any, Any]]] = {"policy": _POLICY, "loadbalancer": _LOADBALANCER}
"""The stores, by the owner that their kinds declare."""
