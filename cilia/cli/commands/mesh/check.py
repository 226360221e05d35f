"""``cilia mesh check``: finds mesh problems by comparing the state of all reachable clusters."""

import argparse
import asyncio
import time
from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from cilia.cli.commands.arguments import Parsers, add_output, command
from cilia.cli.commands.contexts import NoContext, open_cluster
from cilia.cli.commands.mesh.encryption import compare_encryption, is_enabled
from cilia.cli.commands.mesh.formatting import describe_difference
from cilia.cli.commands.mesh.probes import find_path_problems
from cilia.cli.commands.session import with_session
from cilia.cli.commands.sharing.causes import Cause, ClusterView, find_causes, has_remote_backends
from cilia.cli.commands.sharing.queries import read_sharing
from cilia.cli.localcluster.discovery import cluster_names
from cilia.client.encryption import find_status
from cilia.client.mesh import active_remotes, fetch_report, remotes_of
from cilia.client.session import Session
from cilia.client.status.mesh import check_cluster
from cilia.client.status.report import Check, Level
from cilia.contracts.encryption import EncryptionStatus
from cilia.contracts.mesh_service import MeshReport, RemoteReport
from cilia.model.mesh.claims import find_invalid_claim
from cilia.model.mesh.conflicts import clash
from cilia.runtime.errors import Failure

ERROR_CAUSES: Final = (Cause.PORT_MISMATCH, Cause.FAMILY_MISMATCH, Cause.LEFT_OUT, Cause.REFUSED)
"""Causes of missing remote backends that are never intended."""
IDLE: Final = (Cause.NO_SERVICE, Cause.NO_BACKENDS, Cause.NOT_RECEIVED)
"""Causes that a correct Service has when it is scaled to zero."""


class _ClusterReply(NamedTuple):
    """A cluster's mesh report, and its Services or the reason why they are unknown."""

    report: MeshReport
    view: ClusterView | Check
    encryption: EncryptionStatus | None


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    examples = "  cilia mesh check\n  cilia mesh check north\n\nexit code: 1 if anything is not OK\n"
    parser = command(subcommands, "check", with_session(check), "diagnose mesh problems and suggest fixes", examples)
    parser.add_argument(
        "others",
        nargs="*",
        default=[],
        metavar="CLUSTER",
        help="also check these clusters, which are not connected yet",
    )
    add_output(parser, list[Check])


async def check(arguments: argparse.Namespace, session: Session) -> int:
    """Print the findings, the worst first."""
    ours, now_ns = await _read_cluster(session), time.time_ns()
    names, local = dict.fromkeys((*active_remotes(ours.report), *arguments.others)), cluster_names()
    responses = await asyncio.gather(*(_query_cluster(name, arguments.others) for name in names if name not in local))
    responses += [await _query_cluster(name, ()) for name in names if name in local]  # serially: each enters a netns
    reached = {each.report.membership.name: each for each in (ours, *responses) if isinstance(each, _ClusterReply)}
    reports = {name: each.report for name, each in reached.items()}
    checks = [found for report in reports.values() for found in check_cluster(report, now_ns)]
    checks += [*compare_clusters(reports), *(each for each in responses if isinstance(each, Check))]
    checks += (each.view for each in reached.values() if isinstance(each.view, Check))
    checks += compare_services({name: view for name, (_, view, _) in reached.items() if isinstance(view, ClusterView)})
    checks += compare_encryption({name: is_enabled(each.encryption) for name, each in reached.items()})
    if ours.encryption:  # ipam also knows about the remote clusters that the user cannot reach
        checks += (Check(session.cluster, Level.WARNING, text) for text in ours.encryption.warnings)
    checks += await _check_pod_paths(session, active_remotes(ours.report))
    checks.sort(key=lambda each: -list(Level).index(each.level))
    rows = ((each.part, each.level.upper(), each.detail) for each in checks)
    columns = ("part", "state", "detail")
    arguments.output.listing(checks, columns, rows, empty="no remote cluster; 'cilia mesh connect' adds one")
    return int(any(each.level is not Level.OK for each in checks))


async def _check_pod_paths(session: Session, remotes: Sequence[str]) -> list[Check]:
    problems = await find_path_problems(session, remotes)
    return [Check(f"{session.cluster} -> {name}", Level.ERROR, text) for name, text in problems.items()]


async def _read_cluster(session: Session) -> _ClusterReply:
    report, encryption = await fetch_report(session), await find_status(session)
    try:
        services = await read_sharing(session)
    except Failure as failure:
        return _ClusterReply(report, Check(session.cluster, Level.OK, f"Services not checked: {failure}"), encryption)
    return _ClusterReply(report, ClusterView(services, report), encryption)


async def _query_cluster(name: str, named: Container[str]) -> _ClusterReply | Check:
    try:
        async with open_cluster(name) as other:
            return await _read_cluster(other)
    except NoContext:
        if name in named:
            raise
        return Check(name, Level.OK, "not checked: no context is configured for this cluster in $CILIA_CONTEXTS")
    except Failure as failure:
        return Check(name, Level.ERROR, f"not checked: {failure}")


# Compares the clusters of a mesh, and reports each problem with a suggested fix.


def compare_clusters(reports: Mapping[str, MeshReport]) -> Iterator[Check]:
    """Yield the problems between clusters: conflicts, and outdated or missing connections."""
    members = {name: {name, *active_remotes(report)} for name, report in reports.items()}
    sound = {name for name, report in reports.items() if not find_invalid_claim(report.membership)}
    all_clusters = set[str]().union(*members.values())
    for ours, report in reports.items():
        for name in sorted(all_clusters - {ours}):
            theirs, known = reports.get(name), remotes_of(report).get(name)
            part, advice = f"{ours} <- {name}", f"'cilia --cluster {ours} mesh connect {name}'"
            if (
                theirs
                and ours < name
                and {ours, name} <= sound
                and (found := clash(report.membership, theirs.membership))
            ):
                yield Check(f"{ours}, {name}", Level.ERROR, found.text)
            if name in members[ours]:
                assert known is not None
                if theirs and (changed := _describe_changes(known, theirs)):
                    yield Check(
                        part,
                        Level.ERROR,
                        f"the configuration of cluster {name} has changed since {ours} connected to it: "
                        f"{name} now has {changed}; to accept the new configuration, run {advice}",
                    )
            elif ours in members.get(name, ()):
                yield Check(
                    part,
                    Level.ERROR,
                    f"one-sided: {name} is connected to {ours}, but not the reverse; {advice} completes the connection",
                )
            elif theirs is None or ours < name:
                yield Check(
                    f"{ours}, {name}",
                    Level.WARNING,
                    f"not connected to each other, and a mesh does not relay through other clusters; run {advice}",
                )


def compare_services(views: Mapping[str, ClusterView]) -> Iterator[Check]:
    """Yield the mistakes in global Services, and all reasons why one has no remote backend.

    A reason that may be intended is a warning only if the Service has no local backend either.
    """
    for ours, view in views.items():
        for name, sharing in view.services.items():
            is_alone = not has_remote_backends(sharing)
            for each in find_causes(name, view, views):
                is_fault = each.cause in ERROR_CAUSES or (is_alone and not sharing.serving and each.cause not in IDLE)
                if is_fault or is_alone:
                    part = f"{ours} <- {each.cluster}" if each.cluster else ours
                    yield Check(part, Level.WARNING if is_fault else Level.OK, f"Service {name}: {each.detail}")


def _describe_changes(known: RemoteReport, theirs: MeshReport) -> str:
    endpoints = set(theirs.endpoints)
    moved = endpoints != set(known.remote.endpoints) and endpoints.isdisjoint(known.gateways)
    changes = (
        describe_difference(known.remote.membership, theirs.membership),
        f"its export endpoint at {','.join(theirs.endpoints)}" * moved,
    )
    return "; ".join(filter(None, changes))
