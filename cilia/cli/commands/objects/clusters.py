"""Changes objects of all kinds in several clusters (``--clusters``).

It works like :mod:`cilia.cli.commands.policy.clusters`, in one round for each component. The rounds
have the order of :mod:`.change`, and are reverted in the opposite order.
"""

import argparse
import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from typing import NamedTuple

from msgspec import Struct

from cilia.cli.commands.objects.change import ObjectsReport
from cilia.cli.commands.objects.stores import STORES, Send
from cilia.cli.commands.output import inform, say, warn
from cilia.cli.commands.policy import clusters
from cilia.cli.commands.policy.changes import describe_forecast, describe_realisation, is_dry_run, print_changes
from cilia.cli.commands.policy.clusters import DryRun, outcome_of
from cilia.cli.commands.policy.files import join_documents
from cilia.cli.commands.service.changes import ServicesReport, await_services, forecast_lines
from cilia.client.session import Session
from cilia.contracts.kinds import kind_of
from cilia.contracts.loadbalancer import (
    LOADBALANCER_APPLY,
    LOADBALANCER_DELETE,
    ApplyServices,
    DeleteServices,
    ServicesChanged,
)
from cilia.contracts.names import display_key
from cilia.contracts.policies import PoliciesChanged
from cilia.runtime.errors import Failure


class Prepared(NamedTuple):
    """The two parts of a change in one cluster. A part without objects is None."""

    policies: DryRun | None
    services: Send[ServicesChanged] | None


class ClusterObjects(Struct, frozen=True):
    """Result in one of the clusters, if the input has Services or related objects."""

    cluster: str
    report: ObjectsReport


class _Change:
    """The change in one cluster. Each part's result is that of its dry run until it is stored."""

    def __init__(self, session: Session, prepared: Prepared, planned: ServicesChanged | None, mark: str) -> None:
        self.session, self._prepared, self._mark = session, prepared, mark
        self._policies = prepared.policies.planned if prepared.policies else None
        self._services = self._planned = planned
        self._reverts: list[Callable[[], Awaitable[bool]]] = []

    async def store_policies(self) -> None:
        if self._prepared.policies:
            made = await outcome_of(clusters.send_policies(self.session, self._prepared.policies, self._mark))
            self._reverts.append(lambda: clusters.revert_policies(self.session, made, self._mark))
            if not isinstance(made, PoliciesChanged):
                raise made
            self._policies = made

    async def store_services(self) -> None:
        if self._prepared.services and (planned := self._planned):
            self._reverts.append(lambda: _revert_services(self.session, planned))
            self._services = await self._prepared.services(False)

    async def revert(self) -> None:
        """Revert the parts, but stop at a failure, so that no Service is without its policies."""
        while self._reverts and await self._reverts.pop()():
            pass
        if self._reverts:
            warn(f"{self.session.cluster} keeps the rest of the change, so that no Service is without its policies")

    async def follow(self, arguments: argparse.Namespace) -> ClusterObjects:
        session, dry, policies, services = self.session, is_dry_run(arguments), None, None
        if self._policies:
            policies = (await clusters.follow_policies(arguments, session, self._policies)).report
        if changed := self._services:
            realised, warnings = None, changed.warnings
            if arguments.wait and not dry:
                waiting = await_services(session, changed, arguments)
                realised, problems = await clusters.wait_in_cluster(session, changed.revision, waiting)
                warnings += problems
            services = ServicesReport(changed.revision, changed.changes, changed.forecast, warnings, dry, realised)
        parts = [each for each in (policies, services) if each]
        changes = tuple(change for each in parts for change in each.changes)
        texts = tuple(text for each in parts for text in each.warnings)
        return ClusterObjects(session.cluster, ObjectsReport(changes, texts, dry, policies, services))


async def change_in_clusters(arguments: argparse.Namespace, prepare: Callable[[Session], Awaitable[Prepared]]) -> int:
    """Make a change in all clusters or in none, and report it. Returns the exit code."""
    async with AsyncExitStack() as stack:
        sessions = await clusters.open_sessions(arguments, stack)
        mark = clusters.make_mark(sessions)

        async def attempt(session: Session) -> _Change:
            prepared = await prepare(session)
            return _Change(session, prepared, await prepared.services(True) if prepared.services else None, mark)

        changes = await clusters.try_everywhere(sessions, attempt)
        if not is_dry_run(arguments):
            try:
                await _store(changes, is_deletion=arguments.noun == "delete")
            except asyncio.CancelledError:
                warn("some clusters may have the change, or a part of it: repeat the command")
                raise
        results = await asyncio.gather(*(each.follow(arguments) for each in changes))
    if arguments.output.is_data:
        arguments.output.data(results)
    for result in results:
        _print_result(arguments, result)
    parts = (part for each in results for part in (each.report.policies, each.report.services))
    return 0 if all(part.realisation.complete for part in parts if part and part.realisation) else 3


async def _store(changes: Sequence[_Change], *, is_deletion: bool) -> None:
    rounds = (_Change.store_policies, _Change.store_services)
    for store in rounds[::-1] if is_deletion else rounds:
        outcomes = await asyncio.gather(*(outcome_of(store(each)) for each in changes))
        if failures := clusters.report_failures([each.session for each in changes], outcomes):
            await asyncio.gather(*(each.revert() for each in changes))
            raise failures[0]


async def _revert_services(session: Session, planned: ServicesChanged) -> bool:
    """Restore the documents that the dry run saw. Return True if all objects have them again.

    The stored objects show what was changed, even if the response was lost.
    """
    message = "reverts a change that failed in one of several clusters"
    try:
        rows = await STORES["loadbalancer"].read(session, {kind_of(each.key) for each in planned.changes})
        stored = {key: row.document for key, row in rows.items()}
        changed = [each for each in planned.changes if each.before not in (each.after, stored.get(each.key, ""))]
        for each in changed:
            if stored.get(each.key, "") != each.after:
                raise Failure(f"{display_key(each.key)} was changed again meanwhile")
        if created := tuple(each.key for each in changed if not each.before):
            await session.change(LOADBALANCER_DELETE, DeleteServices(created, session.person, message))
        if previous := [each.before for each in changed if each.before]:
            request = ApplyServices(join_documents(previous), author=session.person, message=message)
            await session.change(LOADBALANCER_APPLY, request)
    except Failure as failure:
        warn(f"{session.cluster} may still have the change of Services and related objects: {failure}")
        return False
    inform(f"{session.cluster}: Services and related objects {'were reverted' if changed else 'are unchanged'}")
    return True


def _print_result(arguments: argparse.Namespace, result: ClusterObjects) -> None:
    policies, services = result.report.policies, result.report.services
    if not arguments.output.is_data:
        (inform if arguments.output.form == "name" else say)(f"cluster {result.cluster}")
        if policies:
            print_changes(arguments, policies, describe_forecast(policies.forecast))
        if services:
            print_changes(arguments, services, forecast_lines(arguments, services))
        for part in (policies, services):
            if part and part.realisation:
                inform(f"{result.cluster}: {describe_realisation(part.realisation)}")
    for text in result.report.warnings:
        warn(f"{result.cluster}: {text}")
