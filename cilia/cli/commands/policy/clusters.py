"""Applies a policy change to several clusters (``--clusters``).

Clusters cannot write to each other, so the CLI contacts each one. It does a dry run everywhere,
applies the change concurrently, and reverts it if any cluster fails. This is not atomic: for a
moment, only some clusters have the change.
"""

import argparse
import asyncio
import secrets
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from typing import Any, Final, NamedTuple, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from cilia.cli.commands.contexts import NoContext, open_cluster
from cilia.cli.commands.kubernetes.choice import cluster_named
from cilia.cli.commands.output import inform, say, warn
from cilia.cli.commands.policy.changes import (
    ChangeReport,
    await_realised,
    describe_forecast,
    describe_realisation,
    find_warnings,
    is_dry_run,
    keys_of,
    print_changes,
)
from cilia.cli.commands.session import open_session
from cilia.client.formatting import count
from cilia.client.mesh import active_remotes, fetch_report
from cilia.client.problems import describe_problem
from cilia.client.session import Session
from cilia.contracts import policies
from cilia.contracts.calls import Call
from cilia.contracts.history import POLICY_HISTORY, POLICY_REVERT, HistoryQuery, RevertPolicies
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.policies import ApplyPolicies, ChangeAction, DeletePolicies, PoliciesChanged
from cilia.contracts.realisation import Realised
from cilia.runtime.errors import BadInput, Failure, Refused

R = TypeVar("R")
ALL: Final = "all"
MAX_REVISIONS: Final = 200
"""Number of recent revisions to search for a change whose response was lost."""


class DryRun(NamedTuple):
    """The result of a dry run, and the request that makes the change; None if nothing changes."""

    planned: PoliciesChanged
    request: ApplyPolicies | DeletePolicies | None


class ClusterChange(Struct, frozen=True):
    """Result in one of the clusters."""

    cluster: str
    report: ChangeReport


def add_clusters(parser: argparse.ArgumentParser) -> None:
    """Add ``--clusters``."""
    summary = (
        "clusters to change, comma-separated, or 'all' for the mesh; if one fails, the others are reverted "
        "(docs/guides/mesh.md)"
    )
    parser.add_argument("--clusters", type=lambda text: text.split(","), metavar="NAMES", help=summary)


async def change_clusters(arguments: argparse.Namespace, attempt: Callable[[Session], Awaitable[DryRun]]) -> int:
    """Make a change in all clusters or in none, and report it. Returns the exit code."""
    async with AsyncExitStack() as stack:
        sessions = await open_sessions(arguments, stack)
        trials = await try_everywhere(sessions, attempt)
        changed = [each.planned for each in trials] if is_dry_run(arguments) else await _apply_changes(sessions, trials)
        results = await asyncio.gather(
            *(follow_policies(arguments, *each) for each in zip(sessions, changed, strict=True))
        )
    if arguments.output.is_data:
        arguments.output.data(results)
    for result in results:
        _print_result(arguments, result)
    return 0 if all(each.report.realisation is None or each.report.realisation.complete for each in results) else 3


async def open_sessions(arguments: argparse.Namespace, stack: AsyncExitStack) -> list[Session]:
    """Connect to the clusters one at a time, because each local one has its own network
    namespace.
    """
    if arguments.otlp:
        raise BadInput("--otlp", "cannot be combined with --clusters: tracing covers only one cluster")
    sessions, names = [], arguments.clusters
    if names == [ALL]:
        sessions.append(await stack.enter_async_context(open_session(arguments)))
        names = active_remotes(await fetch_report(sessions[0]))
    for name in names:
        try:
            sessions.append(await stack.enter_async_context(open_cluster(name)))
        except NoContext:
            if name != (cluster_named(arguments) or "local"):
                raise
            sessions.append(await stack.enter_async_context(open_session(arguments)))
        except Failure:
            inform(f"failed to connect to {name}; nothing was stored in any cluster")
            raise
    if len({each.cluster for each in sessions}) < len(sessions):
        raise BadInput(f"--clusters {','.join(arguments.clusters)}", "two of these clusters have the same name")
    return sessions


async def try_everywhere(sessions: Sequence[Session], attempt: Callable[[Session], Awaitable[R]]) -> list[R]:
    """Return the result of a dry run in each cluster, or raise the first cluster's failure."""
    tried = await asyncio.gather(*(outcome_of(attempt(each)) for each in sessions))
    if failures := report_failures(sessions, tried):
        inform("nothing was stored in any cluster")
        raise failures[0]
    return [each for each in tried if not isinstance(each, Failure)]


async def outcome_of(asking: Awaitable[R]) -> R | Failure:
    """Return the result of a request, or its failure."""
    try:
        return await asking
    except Failure as failure:
        return failure


def report_failures(sessions: Sequence[Session], outcomes: Sequence[object]) -> list[Failure]:
    """Return the failures among the outcomes, and print each with its cluster."""
    found = {each.cluster: one for each, one in zip(sessions, outcomes, strict=True) if isinstance(one, Failure)}
    for cluster, failure in found.items():
        inform(f"{cluster}: {describe_problem(failure.problem) if isinstance(failure, Refused) else failure}")
    return [*found.values()]


def make_mark(sessions: Sequence[Session]) -> str:
    """Return a unique text by which a change can be found in each cluster's history."""
    return f"in {count(len(sessions), 'cluster')} ({secrets.token_hex(3)})"


async def send_policies(session: Session, trial: DryRun, mark: str) -> PoliciesChanged:
    """Make the change that a dry run has tried."""
    if trial.request is None:
        return trial.planned
    call: Call[Any, PoliciesChanged] = (
        policies.POLICY_APPLY if isinstance(trial.request, ApplyPolicies) else policies.POLICY_DELETE
    )
    return await session.change(call, replace(trial.request, cause=f"{trial.request.cause or call.name} {mark}"))


async def _apply_changes(sessions: Sequence[Session], dry_runs: Sequence[DryRun]) -> list[PoliciesChanged]:
    mark = make_mark(sessions)
    try:
        made = await asyncio.gather(
            *(outcome_of(send_policies(*each, mark)) for each in zip(sessions, dry_runs, strict=True))
        )
    except asyncio.CancelledError:
        warn(f"some clusters may have the change: look for {mark!r} in their 'cilia policy history'")
        raise
    if failures := report_failures(sessions, made):
        await asyncio.gather(*(revert_policies(*each, mark) for each in zip(sessions, made, strict=True)))
        raise failures[0]
    return [each for each in made if isinstance(each, PoliciesChanged)]


async def revert_policies(session: Session, made: PoliciesChanged | Failure, mark: str) -> bool:
    """Revert a change, even if its response was lost, and print the cluster's resulting state.

    Return True if the cluster is known to be without the change.
    """
    if isinstance(made, PoliciesChanged):
        is_changed = any(each.action is not ChangeAction.UNCHANGED for each in made.changes)
        revision = made.revision if is_changed else None
    elif isinstance(found := await outcome_of(_find_revision(session, mark)), Failure):
        warn(f"{session.cluster} may have the change: look for {mark!r} in its 'cilia policy history'")
        return False
    else:
        revision = found
    if revision is None:
        inform(f"{session.cluster}: nothing was stored")
        return True
    reverted = await outcome_of(session.change(POLICY_REVERT, RevertPolicies(revision, session.person)))
    if isinstance(reverted, Failure):
        warn(f"{session.cluster} may still have the change, revision {revision}: {reverted}")
    else:
        inform(f"{session.cluster}: revision {revision} was reverted by revision {reverted.revision}")
    return not isinstance(reverted, Failure)


async def _find_revision(session: Session, mark: str) -> Revision | None:
    history = await session.call(POLICY_HISTORY, HistoryQuery(limit=MAX_REVISIONS, brief=True))
    return next((row.revision for row in history.rows if row.change.cause.endswith(mark)), None)


async def follow_policies(arguments: argparse.Namespace, session: Session, changed: PoliciesChanged) -> ClusterChange:
    """Wait for a change with ``--wait``, and return its report."""
    dry, realised, name_prefix = is_dry_run(arguments), None, f"{session.cluster}/"
    warnings = await find_warnings(session, changed, dry=dry)
    if arguments.wait and not dry:
        waiting = await_realised(
            session, changed.revision, arguments.timeout, keys=keys_of(changed), name_prefix=name_prefix
        )
        realised, problems = await wait_in_cluster(session, changed.revision, waiting)
        warnings += problems
    report = ChangeReport(changed.revision, changed.changes, changed.forecast, dry, warnings, realised)
    return ClusterChange(session.cluster, report)


async def wait_in_cluster(
    session: Session, revision: Revision, waiting: Awaitable[Realised]
) -> tuple[Realised, tuple[str, ...]]:
    """Return the outcome of a wait, and a warning if it failed. Stragglers get a cluster prefix."""
    found = await outcome_of(waiting)
    if isinstance(found, Failure):
        return Realised(revision, False, (), ()), (str(found),)
    return replace(found, stragglers=tuple(NodeName(f"{session.cluster}/{node}") for node in found.stragglers)), ()


def _print_result(arguments: argparse.Namespace, result: ClusterChange) -> None:
    report = result.report
    if not arguments.output.is_data:
        (inform if arguments.output.form == "name" else say)(f"cluster {result.cluster}")
        print_changes(arguments, report, describe_forecast(report.forecast))
        if report.realisation is not None:
            inform(f"{result.cluster}: {describe_realisation(report.realisation)}")
    for text in report.warnings:
        warn(f"{result.cluster}: {text}")
