"""``cilia mesh connect`` and ``rotate``: connect two clusters, and renew their certificates.

A connection has two directions: each cluster stores how to read the state of the other.
"""

import argparse
import asyncio
from contextlib import ExitStack
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.cli.commands.arguments import Parsers, add_dry_run, add_seconds, command, parse_seconds
from cilia.cli.commands.contexts import arguments_for, open_cluster
from cilia.cli.commands.mesh.credentials import add_directory, issue_for_peer
from cilia.cli.commands.mesh.encryption import compare_encryption, is_enabled
from cilia.cli.commands.mesh.formatting import describe_claims, describe_difference
from cilia.cli.commands.mesh.invitations import Invitation, check_invitation, eligible_report, read_invitation
from cilia.cli.commands.mesh.probes import find_path_problems
from cilia.cli.commands.output import hint_if_slow, inform, say, warn
from cilia.cli.commands.session import with_session
from cilia.client.encryption import find_status
from cilia.client.mesh import call_mesh, fetch_report, remotes_of
from cilia.client.session import Session
from cilia.contracts.mesh import Reach, Remote
from cilia.contracts.mesh_service import MESH_CONNECT, Connect, MeshReport
from cilia.runtime.errors import BadInput, Failure, Unavailable

POLL_SECONDS: Final = 0.2
TIMER_OPTIONS: Final = {
    "drain_seconds": (
        "--drain-after",
        "time without contact before a remote cluster's backends are used only as a last resort",
    ),
    "forget_seconds": (
        "--forget-after",
        "time without contact before a remote cluster's pods and backends are removed",
    ),
}


class _Direction(NamedTuple):
    """One direction of a connection: the importing cluster, its mesh report, and its invitation."""

    session: Session
    report: MeshReport
    invitation: Invitation


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommands."""
    examples = (
        "  cilia mesh connect west --wait\n  cilia mesh connect west --drain-after 30s\n"
        "  cilia mesh connect --from west.json --dry-run\n"
    )
    summary = (
        "connect to another cluster in both directions; run it again to accept that cluster's changed configuration"
    )
    first = command(subcommands, "connect", with_session(connect), summary, examples)
    first.set_defaults(keeps_claims=False)
    for field, (option, text) in TIMER_OPTIONS.items():
        first.add_argument(option, dest=field, type=_parse_timer, metavar="SECONDS", help=f"{text}, or never")
    summary = "renew the certificates of a mesh connection without changing its configuration"
    again = command(subcommands, "rotate", with_session(connect), summary, "  cilia mesh rotate west --wait\n")
    again.set_defaults(keeps_claims=True, **dict.fromkeys(TIMER_OPTIONS))
    for parser, reaches in ((first, " and reaches its pod network"), (again, "")):
        parser.add_argument(
            "other",
            nargs="?",
            metavar="CLUSTER",
            help="the other cluster: a local cluster, k8s:CONTEXT, or a context in $CILIA_CONTEXTS",
        )
        parser.add_argument(
            "--from",
            dest="file",
            metavar="FILE",
            help="connect in one direction, using an invitation file; - is standard input",
        )
        parser.add_argument(
            "--wait", action="store_true", help=f"wait until each cluster has synced the other's state{reaches}"
        )
        add_seconds(parser, "--timeout", 60.0, "timeout for --wait (default %(default)s)")
        add_dry_run(parser)
        add_directory(parser)


def _parse_timer(text: str) -> float:
    return 0.0 if text == "never" else parse_seconds(text)


async def connect(arguments: argparse.Namespace, session: Session) -> None:
    """Connect in both directions, or in one direction with an invitation file."""
    if not (arguments.other or arguments.file):
        raise BadInput(f"mesh {arguments.verb}", "specify the other cluster, or an invitation file with --from")
    if arguments.file:
        invitation, report = read_invitation(arguments.file), await eligible_report(session)
        check_invitation(invitation, report, arguments.other)
        if session.credentials is not None and invitation.credentials is None:
            warn(f"the connection to {invitation.membership.name} does not use TLS")
        await _store_directions(arguments, [_Direction(session, report, invitation)])
        return
    ours = await eligible_report(session)
    async with open_cluster(arguments.other) as other:
        if other.cluster == session.cluster:
            raise BadInput(arguments.other, f"both clusters are named {other.cluster}; names must be unique in a mesh")
        theirs = await eligible_report(other)
        ways = [
            _Direction(session, ours, Invitation(session.cluster, theirs.membership, theirs.endpoints, None)),
            _Direction(other, theirs, Invitation(other.cluster, ours.membership, ours.endpoints, None)),
        ]
        await _store_directions(arguments, ways, [(arguments_for(arguments.other), other), (arguments, session)])


async def _store_directions(
    arguments: argparse.Namespace, ways: list[_Direction], hosts: list[tuple[argparse.Namespace, Session]] | None = None
) -> None:
    """Check all directions with a dry run, and then store them.

    Args:
        hosts: The cluster that issues each direction's credentials; None if the invitations contain
            them.
    """
    requests = [_build_request(arguments, way) for way in ways]
    if not arguments.keeps_claims:
        await _warn_about_encryption(ways)
    for way, request in zip(ways, requests, strict=True):
        await call_mesh(way.session, MESH_CONNECT, replace(request, dry_run=True))
    if arguments.dry_run != "none":
        inform("dry run: nothing was stored")
        return
    with ExitStack() as issued:
        for index, host in enumerate(hosts or ()):
            credentials = issued.enter_context(issue_for_peer(*host, ways[index].session.cluster))
            requests[index] = replace(requests[index], credentials=credentials)
        for way, request in zip(ways, requests, strict=True):
            try:
                await call_mesh(way.session, MESH_CONNECT, request)
            except Failure:
                if way is not ways[0]:
                    warn(
                        f"only {ways[0].session.cluster} stored the connection; run this again, "
                        "or undo it with 'cilia mesh disconnect'"
                    )
                raise
            inform(f"{way.session.cluster} now imports from {way.invitation.membership.name}")
    if arguments.wait:
        since = asyncio.get_running_loop().time()
        for way in ways:
            await _await_ready(way, since, arguments.timeout)
        if hosts and not arguments.keeps_claims:  # probes need both directions
            await _await_pod_paths(ways, since + arguments.timeout)


async def _await_pod_paths(ways: list[_Direction], deadline: float) -> None:
    """Wait until the nodes of each cluster reach the other cluster's pod network."""
    for way in ways:
        name = way.invitation.membership.name
        with hint_if_slow(f"waiting for probes from {way.session.cluster} to reach {name}"):
            while problems := await find_path_problems(way.session, [name]):
                if asyncio.get_running_loop().time() >= deadline:
                    raise Unavailable(name, f"the connection is stored, but {problems[name]}")
                await asyncio.sleep(POLL_SECONDS)


async def _warn_about_encryption(ways: list[_Direction]) -> None:
    states = {way.invitation.membership.name: way.invitation.encrypts for way in ways}
    states |= {way.session.cluster: is_enabled(await find_status(way.session)) for way in ways}
    for finding in compare_encryption(states):
        warn(finding.detail)


def _build_request(arguments: argparse.Namespace, way: _Direction) -> Connect:
    """Return the request for one direction, and print the remote cluster's ID and networks.

    The timers keep their stored values unless an option sets them.
    """
    claims = way.invitation.membership
    previous = remotes_of(way.report).get(claims.name)
    if arguments.keeps_claims:  # 'rotate' runs unattended, so it must not accept a compromised cluster's claims
        if previous is None or previous.remote.leave_seconds:
            raise BadInput(claims.name, f"{way.session.cluster} is not connected to {claims.name}")
        return Connect(previous.remote, way.invitation.credentials)
    endpoints = ",".join(way.invitation.endpoints)
    say(f"cluster {claims.name}: {describe_claims(claims)}; other clusters read its state from {endpoints}")
    if previous and (changed := describe_difference(previous.remote.membership, claims)):
        warn(f"the configuration has changed: {claims.name} now has {changed}")
    timers = {field: getattr(previous.remote, field) for field in TIMER_OPTIONS} if previous else {}
    timers |= {field: seconds for field in TIMER_OPTIONS if (seconds := getattr(arguments, field)) is not None}
    return Connect(Remote(claims, way.invitation.endpoints, **timers), way.invitation.credentials)


async def _await_ready(way: _Direction, since: float, timeout_seconds: float) -> None:
    """Wait until a cluster has received data after ``since``, and thus with its new credentials."""
    clock, name = asyncio.get_running_loop().time, way.invitation.membership.name
    with hint_if_slow(f"waiting for {way.session.cluster} to sync with {name}"):
        while True:
            waited = clock() - since
            found = remotes_of(await fetch_report(way.session)).get(name)
            age = found.age_seconds if found and found.standing.reach is Reach.READY else None
            if age is not None and age <= waited:
                inform(f"{way.session.cluster} has synced with {name}")
                return
            if waited >= timeout_seconds:
                reason = f": {found.standing.reason}" if found and found.standing.reason else ""
                raise Unavailable(
                    name, f"{way.session.cluster} did not sync with {name} within {timeout_seconds:g} s{reason}"
                )
            await asyncio.sleep(POLL_SECONDS)
