"""``cilia mesh disconnect``: removes the connection between two clusters.

If the remote cluster is unreachable, only the local cluster removes its side of the connection.
"""

import argparse

from cilia.cli.commands.arguments import Parsers, add_seconds, command
from cilia.cli.commands.contexts import arguments_for, open_cluster
from cilia.cli.commands.mesh.credentials import add_directory, revoke
from cilia.cli.commands.output import inform, warn
from cilia.cli.commands.session import with_session
from cilia.client.formatting import format_age
from cilia.client.mesh import call_mesh, fetch_report, remotes_of
from cilia.client.session import Session
from cilia.contracts.mesh_service import MESH_DISCONNECT, Disconnect
from cilia.contracts.names import suggest
from cilia.runtime.errors import Failure


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    examples = "  cilia mesh disconnect west\n  cilia mesh disconnect west --now\n"
    summary = (
        "disconnect from another cluster and revoke its certificates; if that cluster is reachable, do the same there"
    )
    parser = command(subcommands, "disconnect", with_session(disconnect), summary, examples)
    parser.add_argument("other", metavar="CLUSTER", help="cluster name, as shown by 'cilia mesh status'")
    when = parser.add_mutually_exclusive_group()
    add_seconds(when, "--grace", Disconnect("").grace_seconds, "grace period for existing flows (default %(default)s)")  # type: ignore[arg-type]
    when.add_argument(
        "--now", dest="grace", action="store_const", const=0.0, help="disconnect immediately, without a grace period"
    )
    add_directory(parser)


async def disconnect(arguments: argparse.Namespace, session: Session) -> None:
    """Remove both directions of a connection."""
    if ":" in arguments.other:  # k8s:CONTEXT does not contain the cluster's name
        async with open_cluster(arguments.other) as other:
            name = other.cluster
    else:
        name = arguments.other
    if not await _remove_remote(arguments, session, name, arguments.grace):
        return
    try:
        async with open_cluster(arguments.other) as other:
            await _remove_remote(arguments_for(arguments.other), other, session.cluster, arguments.grace)
    except Failure as failure:
        warn(
            f"failed to disconnect on the side of {name}; "
            f"run 'cilia mesh disconnect {session.cluster}' there ({failure})"
        )


async def _remove_remote(arguments: argparse.Namespace, session: Session, name: str, grace_seconds: float) -> bool:
    """Remove one direction of a connection. Return True if it existed."""
    remotes = remotes_of(await fetch_report(session))
    if name in remotes:
        await call_mesh(session, MESH_DISCONNECT, Disconnect(name, grace_seconds))
        done = (
            f"will disconnect from {name} in {format_age(grace_seconds)}"
            if grace_seconds
            else f"has disconnected from {name}"
        )
        inform(f"{session.cluster} {done}")
    else:
        warn(f"{session.cluster} is not connected to {name!r}{suggest(name, remotes)}")
    revoke(arguments, session, name)  # even without a connection, an invitation may have been issued
    return name in remotes
