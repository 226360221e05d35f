"""Issues and revokes the credentials with which a remote cluster reads this one."""

import argparse
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from cilia.cli.commands.admin.pki import find_directory
from cilia.cli.commands.kubernetes.choice import cluster_named, is_kubernetes
from cilia.cli.commands.kubernetes.objects import Secret
from cilia.cli.commands.kubernetes.programs import ProgramFailed, programs_for
from cilia.cli.commands.output import inform, warn
from cilia.client.session import Session
from cilia.contracts.installation import AUTHORITY_SECRET
from cilia.contracts.mesh_service import PeerCredentials
from cilia.contracts.principals import Principal, Role
from cilia.runtime.errors import BadInput
from cilia.runtime.pki.authority import issue
from cilia.runtime.pki.directory import CRL_FILE, PkiDirectory, read_principals
from cilia.runtime.pki.errors import NotRevocable
from cilia.runtime.pki.secret import extra_authority, newest_authority, peer_entry


def add_directory(parser: argparse.ArgumentParser) -> None:
    """Add ``--directory``."""
    summary = "PKI directory created by 'cilia pki' (default: $CILIA_PKI, the local cluster's, or ./pki)"
    parser.add_argument("--directory", type=Path, help=summary)


@contextmanager
def issue_for_peer(arguments: argparse.Namespace, session: Session, name: str) -> Iterator[PeerCredentials | None]:
    """Yield the credentials with which cluster ``name`` reads the session's cluster.

    Yield None if the session's cluster does not use TLS.

    Raises:
        BadInput, NoAuthority: The cluster's certificate authority is not available.
    """
    (principal,), now = read_principals([f"{Role.PEER}.{name}"]), datetime.now(UTC)
    if session.credentials is None:
        yield None
    elif is_kubernetes(arguments):
        files = programs_for(cluster_named(arguments)).get(Secret, "secret", AUTHORITY_SECRET).data
        issued = issue(newest_authority(files), principal, (), now)
        trusted = files["cluster.crt"] + extra_authority(files, "cluster")
        yield PeerCredentials(trusted.decode(), issued.certificate.decode(), issued.key.decode())
        _record_peer(arguments, principal, issued.certificate)
    else:
        with _pki_directory(arguments, session).issue_to_peer(name, now) as credentials:
            yield credentials


def revoke(arguments: argparse.Namespace, session: Session, name: str) -> None:
    """Revoke all certificates issued to a remote cluster, or warn that the user must do so."""
    if session.credentials is None:
        return
    principal = Principal(Role.PEER, name)
    if is_kubernetes(arguments):  # there is no revocation list, so this only ends the renewal
        _record_peer(arguments, principal, b"revoked")
        return
    try:
        directory = _pki_directory(arguments, session)
        directory.revoke([principal], datetime.now(UTC))
    except BadInput as error:
        warn(f"failed to revoke {principal}: {error}; run 'cilia pki revoke {principal}'")
    except NotRevocable:
        return
    else:
        inform(
            f"the certificate of {principal} is revoked"
            + (f", in {directory.of(Principal(Role.MESH)) / CRL_FILE}" if arguments.nats else "")
        )


def _record_peer(arguments: argparse.Namespace, peer: Principal, certificate: bytes) -> None:
    """Tell the issuers on Kubernetes which certificate of a remote cluster they may renew."""
    patch = msgspec.json.encode({"data": {peer_entry(peer): certificate}}).decode()
    try:
        programs_for(cluster_named(arguments)).kubectl("patch", "secret", AUTHORITY_SECRET, "--type=merge", "-p", patch)
    except ProgramFailed as error:
        warn(f"failed to update {peer} in the Secret {AUTHORITY_SECRET}, so an earlier one is renewed instead: {error}")


def _pki_directory(arguments: argparse.Namespace, session: Session) -> PkiDirectory:
    assert session.credentials is not None
    directory = find_directory(arguments, session.cluster)
    if not directory.is_trusted_by(session.credentials):
        raise BadInput(
            str(directory.path),
            f"does not contain the certificate authority of {session.cluster}; specify its PKI directory",
        )
    return directory
