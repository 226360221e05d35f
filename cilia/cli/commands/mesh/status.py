"""``cilia mesh status``: shows the local cluster, and its view of each remote cluster."""

import argparse

from cilia.cli.commands.arguments import Parsers, add_output, command
from cilia.cli.commands.output import say, warn
from cilia.cli.commands.session import with_session
from cilia.client.formatting import format_age, format_time
from cilia.client.mesh import fetch_report
from cilia.client.session import Session
from cilia.contracts.mesh import Membership
from cilia.contracts.mesh_service import Counts, MeshReport, RemoteReport

COLUMNS = (
    "cluster",
    "id",
    "state",
    "age",
    "nodes",
    "identities",
    "endpoints",
    "backends",
    "refused",
    "certificate",
    "pod networks",
    "exported at",
)


def add_subcommands(group: Parsers) -> None:
    """Add the subcommand."""
    summary = "show the clusters of the mesh and their sync state"
    parser = command(group, "status", with_session(show), summary, "  cilia mesh status\n", aliases=("list", "get"))
    add_output(parser, MeshReport, "name")


async def show(arguments: argparse.Namespace, session: Session) -> None:
    """Print the local cluster with its export counts, the remote clusters, and their problems."""
    report = await fetch_report(session)
    if arguments.output.is_data:
        arguments.output.data(report)
        return
    rows = [_format_row(report.membership, ("local", "-"), report.exported, ("-", "-"), report.endpoints)]
    for each in report.remotes:
        state = (state_of(each), "-" if each.age_seconds is None else format_age(each.age_seconds))
        remarks = (each.refused, format_time(each.expires_ns).split()[0])
        rows.append(_format_row(each.remote.membership, state, each.counts, remarks, each.endpoints))
    arguments.output.table(COLUMNS, rows, empty="", extra=COLUMNS[-3:])
    if report.unfit:
        warn(report.unfit)
    for each in report.remotes if arguments.output.form != "name" else ():
        for text in filter(None, (each.standing.reason, *(f"refused {refusal}" for refusal in each.refusals))):
            say(f"{each.remote.membership.name}: {text}")


def state_of(remote: RemoteReport) -> str:
    """Return a remote cluster's cell in the column ``state``."""
    if remote.remote.leave_seconds:
        return "leaving"
    return f"{remote.standing.reach},draining" if remote.standing.is_draining else remote.standing.reach


def _format_row(
    claims: Membership, state: tuple[str, str], counts: Counts, remarks: tuple[object, str], endpoints: tuple[str, ...]
) -> tuple[object, ...]:
    numbers = (counts.nodes, counts.identities, counts.endpoints, counts.backends)
    places = (",".join(claims.pod_networks), ",".join(endpoints))
    return (claims.name, claims.numbering.cluster_id, *state, *numbers, *remarks, *places)
