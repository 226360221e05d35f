"""``cilia mesh invite``: writes a file with which another cluster can connect to this one.

Each file sets up one direction of a mesh connection. The command is for administrators who have no
credentials for each other's clusters.
"""

import argparse
import sys
from pathlib import Path

import msgspec
from msgspec import Struct

from cilia.cli.commands.arguments import Parsers, command
from cilia.cli.commands.mesh.credentials import add_directory, issue_for_peer
from cilia.cli.commands.mesh.encryption import is_enabled
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import with_session
from cilia.client.encryption import find_status
from cilia.client.mesh import fetch_report, remotes_of
from cilia.client.session import Session
from cilia.contracts.mesh import Membership
from cilia.contracts.mesh_service import MeshReport, PeerCredentials
from cilia.runtime.errors import BadInput, Failure
from cilia.runtime.files.encoding import BadEncoding, decode_text


class Invitation(Struct, frozen=True):
    """Everything that the cluster ``guest`` needs to import from the inviting cluster."""

    guest: str
    membership: Membership
    endpoints: tuple[str, ...]
    credentials: PeerCredentials | None
    encrypts: bool | None = None
    """Whether the inviting cluster had encryption enabled; None if unknown."""


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    summary = "print an invitation file, with which another cluster can connect to this one; it contains a private key"
    parser = command(subcommands, "invite", with_session(invite), summary, "  cilia mesh invite west > east.json\n")
    parser.add_argument("other", metavar="CLUSTER", help="name of the cluster to invite")
    add_directory(parser)


async def invite(arguments: argparse.Namespace, session: Session) -> None:
    """Print an invitation."""
    report, encrypts = await eligible_report(session), is_enabled(await find_status(session))
    with issue_for_peer(arguments, session, arguments.other) as credentials:
        invitation = Invitation(arguments.other, report.membership, report.endpoints, credentials, encrypts)
        print(msgspec.json.format(msgspec.json.encode(invitation)).decode(), flush=True)
    inform(
        f"use this invitation with 'cilia mesh connect --from FILE' in {arguments.other}; send it securely, "
        "and ask for an invitation in return"
    )


async def eligible_report(session: Session) -> MeshReport:
    """Return a cluster's mesh report. Fail if it has no remote cluster and may not join a mesh."""
    report = await fetch_report(session)
    if report.unfit and not report.remotes:  # in a mesh, a conflict must not block certificate renewal
        raise Failure(f"{session.cluster} can't be part of a mesh: {report.unfit}")
    return report


def read_invitation(file: str) -> Invitation:
    """Return the invitation in a file; ``-`` is standard input."""
    try:
        data = sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes()
        return msgspec.json.decode(decode_text(data), type=Invitation)
    except OSError as error:
        raise BadInput(file, error.strerror or str(error)) from None
    except (msgspec.DecodeError, BadEncoding) as error:
        raise BadInput(file, f"not a valid invitation: {error}") from None


def check_invitation(invitation: Invitation, report: MeshReport, expected: str | None) -> None:
    """Refuse an invitation that is for or from the wrong cluster, or silently replaces a
    connection.
    """
    host, ours = invitation.membership.name, report.membership.name
    if invitation.guest != ours:
        raise BadInput("invitation", f"was created for cluster {invitation.guest!r}, but this cluster is {ours}")
    if expected and expected != host:
        raise BadInput("invitation", f"comes from cluster {host!r}, not from {expected}")
    if not expected and host in remotes_of(report):
        raise BadInput(
            "invitation",
            f"{host} is already connected; 'cilia mesh connect {host} --from FILE' replaces the connection",
        )
