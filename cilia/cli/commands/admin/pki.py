"""``cilia pki``: issues, renews, rotates and revokes the certificates in a PKI directory."""

import argparse
import asyncio
import os
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from msgspec import Struct

from cilia.cli.commands.admin.pki_servers import OUTDATED, compare_certificates, nats_has_newest, reloading_servers
from cilia.cli.commands.arguments import Parsers, add_group, add_output, add_seconds, command
from cilia.cli.commands.kubernetes.authority import rotate_authority
from cilia.cli.commands.kubernetes.choice import cluster_named, is_kubernetes
from cilia.cli.commands.kubernetes.programs import programs_for
from cilia.cli.commands.output import hint_if_slow, inform, warn
from cilia.cli.commands.session import from_environment
from cilia.cli.localcluster.discovery import cluster_names, credentials_directory, find_cluster
from cilia.contracts.installation import ISSUER_PORT
from cilia.contracts.principals import Principal, Role
from cilia.runtime.diagnostics.logs import LogConfig, open_logs
from cilia.runtime.errors import BadInput, Unavailable
from cilia.runtime.pki.client import copied_certificates, renew_copy
from cilia.runtime.pki.directory import PkiDirectory, read_principals
from cilia.runtime.pki.errors import NotRenewed, WrongPhase
from cilia.runtime.pki.renewal import OVERDUE_BEFORE
from cilia.runtime.pki.renewer import renew_due
from cilia.store.kvstore import EtcdConfig
from cilia.store.kvstore.users import enforce_permissions

EXPIRY_WARNING: Final = timedelta(days=30)
_DUE_ACTIONS: Final = {
    "authority (next)": "trusted; 'cilia pki rotate --authority switch' starts signing with it",
    "authority (former)": "still trusted; 'cilia pki rotate --authority retire' removes it",
}


class CertificateView(Struct, frozen=True):
    """A row of ``cilia pki status``. ``state`` is the action that is due, or empty."""

    name: str
    expires_ns: int
    state: str


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    subcommands = add_group(commands, "pki")
    _add_issue_commands(subcommands)
    _add_renewal_commands(subcommands)
    _add_maintenance_commands(subcommands)


def _add_issue_commands(subcommands: Parsers) -> None:
    init = _command(
        subcommands,
        "init",
        "create the certificate authority and any missing certificates",
        "  cilia pki init --hosts nats,etcd,127.0.0.1 agent.node1 agent.node2 admin.ann\n",
        run_init,
    )
    issue = _command(
        subcommands,
        "issue",
        "issue new certificates for the given agents or users",
        "  cilia pki issue agent.node4\n  cilia pki issue observer.bob\n",
        run_issue,
    )
    for parser, count in ((init, "*"), (issue, "+")):
        parser.add_argument(
            "principals",
            nargs=count,
            metavar="PRINCIPAL",
            help="holder of a certificate: agent.NODE, docker.NODE, admin.NAME or observer.NAME",
        )
        parser.add_argument(
            "--hosts",
            default="",
            help="host names and addresses for the server certificates of NATS and etcd (default: "
            "the previous ones, or this host)",
        )


def _add_renewal_commands(group: Parsers) -> None:
    serve = _command(
        group,
        "serve",
        "run the issuer, which renews the certificates of a PKI directory and serves them to other machines",
        "  cilia pki serve\n",
        run_serve,
    )
    summary = "address at which machines ask for renewed certificates (default %(default)s)"
    serve.add_argument("--listen", metavar="HOST:PORT", default=f":{ISSUER_PORT}", help=summary)
    renew = _command(
        group,
        "renew",
        "renew the certificates of this machine that are due, without changing their keys",
        f"  cilia pki renew --directory /etc/cilia/pki --issuer 10.0.0.100:{ISSUER_PORT}\n",
        run_renew,
    )
    summary = (
        "address of 'cilia pki serve', unless the directory has the certificate authority (default: $CILIA_ISSUER)"
    )
    renew.add_argument("--issuer", metavar="HOST:PORT", help=summary)


def _add_maintenance_commands(group: Parsers) -> None:
    rotate = _command(
        group,
        "rotate",
        "replace all keys and certificates, or replace the certificate authority in three steps",
        "  cilia pki rotate\n  cilia pki rotate --authority prepare\n",
        run_rotate,
    )
    rotate.add_argument(
        "--authority",
        choices=("prepare", "switch", "retire"),
        help=(
            "step in replacing the certificate authority (CA): "
            "'prepare' trusts a new CA, 'switch' reissues all certificates with it, "
            "'retire' stops trusting the old CA"
        ),
    )
    revoke = _command(
        group,
        "revoke",
        "revoke all certificates of the given agents, users or components, for example after a key was stolen",
        "  cilia pki revoke agent.node4 && cilia pki issue agent.node4\n",
        run_revoke,
    )
    revoke.add_argument(
        "principals",
        nargs="+",
        metavar="PRINCIPAL",
        help="holder of a certificate: agent.NODE, admin.NAME, or a component such as policy",
    )
    state = _command(group, "status", "list certificates and their expiry dates", "  cilia pki status\n", run_status)
    add_output(state, list[CertificateView], "name")
    authorize = _command(
        group,
        "authorize",
        "enable etcd authentication and set the permissions of each component",
        "  cilia pki authorize 127.0.0.1:2379\n",
        run_authorize,
    )
    authorize.add_argument("etcd", metavar="HOST:PORT", help="etcd address")
    add_seconds(authorize, "--timeout", 30.0, "timeout of each request to etcd (default %(default)s)")


def _command(
    subcommands: Parsers, name: str, text: str, examples: str, run: Callable[[argparse.Namespace], int | None]
) -> argparse.ArgumentParser:
    parser = command(subcommands, name, run, text, examples)
    parser.add_argument(
        "--directory",
        type=Path,
        help="PKI directory (default: $CILIA_PKI, the local cluster's, or ./pki)",
    )
    return parser


def _open_directory(arguments: argparse.Namespace) -> PkiDirectory:
    directory = find_directory(arguments, cluster_named(arguments) or "local")
    is_chosen = cluster_named(arguments) or arguments.nats or arguments.directory or os.environ.get("CILIA_PKI")
    if is_chosen or arguments.verb == "init" or directory.path.exists() or not cluster_names():
        return directory
    return find_directory(arguments, find_cluster(None).name)


def find_directory(arguments: argparse.Namespace, cluster: str) -> PkiDirectory:
    """Return the PKI directory: ``--directory``, ``$CILIA_PKI``, the local cluster's, or
    ``./pki``.
    """
    of_local_cluster = credentials_directory(cluster)
    named = arguments.directory or from_environment(arguments, "CILIA_PKI")
    return PkiDirectory(Path(named or (of_local_cluster if of_local_cluster.exists() else "pki")), cluster)


def _parse_hosts(arguments: argparse.Namespace) -> list[str]:
    return [host for host in arguments.hosts.split(",") if host]


def run_init(arguments: argparse.Namespace) -> None:
    """Create the certificate authority and the certificates that do not exist yet."""
    wanted = read_principals(arguments.principals)
    directory = _open_directory(arguments)
    with reloading_servers(directory, arguments.nats):
        made = directory.complete(wanted, _parse_hosts(arguments) or ["127.0.0.1"], datetime.now(UTC))
    inform(f"{directory.path}: {_describe_issued(made) if made else 'no certificate was missing'}")


def run_issue(arguments: argparse.Namespace) -> None:
    """Issue certificates."""
    wanted = read_principals(arguments.principals)
    directory = _open_directory(arguments)
    with reloading_servers(directory, arguments.nats):
        directory.issue(wanted, _parse_hosts(arguments), datetime.now(UTC))
    inform(f"{directory.path}: {_describe_issued(wanted)}")


def run_serve(arguments: argparse.Namespace) -> None:
    """Run the issuer until it receives a stop signal."""
    from cilia.runtime.pki.issuer import run_issuer  # aiohttp would slow down the other commands

    open_logs(LogConfig(), "issuer")
    asyncio.run(run_issuer(_open_directory(arguments), arguments.listen))


def run_renew(arguments: argparse.Namespace) -> int:
    """Renew the certificates that are due. The exit code is 1 if one cannot be renewed."""
    directory, failures = _open_directory(arguments), list[str]()
    if directory.has_authority:
        with reloading_servers(directory, arguments.nats):
            renewed = [*map(str, renew_due(directory, datetime.now(UTC), failures.append))]
    else:
        renewed = [*_renew_copies(directory.path, arguments.issuer or os.environ.get("CILIA_ISSUER"), failures.append)]
    for failure in failures:
        warn(failure)
    if renewed or not failures:
        inform(f"{directory.path}: {'renewed ' + ', '.join(renewed) if renewed else 'no certificate is due'}")
    return int(bool(failures))


def _renew_copies(directory: Path, issuer: str | None, report: Callable[[str], None]) -> Iterator[str]:
    if not (files := [*copied_certificates(directory)]):
        raise BadInput(str(directory), "has no certificates")
    if not issuer:
        raise BadInput("--issuer", f"required, because {directory} has no certificate authority")
    for file in files:
        try:
            if renew_copy(issuer, file):
                yield str(file.relative_to(directory))
        except NotRenewed as error:
            report(f"failed to renew {file}: {error}")


def run_rotate(arguments: argparse.Namespace) -> None:
    """Replace all keys and certificates, or take one step in replacing the certificate authority.

    ``switch`` and ``retire`` are refused while a process still uses an outdated certificate.
    """
    if is_kubernetes(arguments) and not arguments.directory:
        rotate_authority(programs_for(cluster_named(arguments)), arguments.authority)
        return
    directory = _open_directory(arguments)
    if arguments.authority in ("switch", "retire") and (behind := _outdated_advice(directory, arguments.nats)):
        raise WrongPhase(arguments.authority, "; ".join(f"{name}: {due}" for name, due in behind.items()))
    with reloading_servers(directory, arguments.nats):
        match arguments.authority:
            case "prepare":
                directory.prepare_authority(datetime.now(UTC))
                done = (
                    "a new authority is trusted; run the 'switch' step once 'cilia pki status' "
                    "shows no outdated certificates"
                )
            case "switch":
                done = (
                    f"{_describe_issued(directory.switch_authority(datetime.now(UTC)))}, signed by the new authority; "
                    "the 'retire' step removes the old one"
                )
            case "retire":
                directory.retire_authority(datetime.now(UTC))
                done = "the old authority is no longer trusted"
            case _:
                done = _describe_issued(directory.rotate(datetime.now(UTC)))
    inform(done)


def run_revoke(arguments: argparse.Namespace) -> None:
    """Revoke certificates."""
    wanted = read_principals(arguments.principals)
    directory = _open_directory(arguments)
    with reloading_servers(directory, arguments.nats):
        directory.revoke(wanted, datetime.now(UTC))
    inform(f"revoked all previous certificates of {', '.join(map(str, wanted))}")
    if renewed := [principal for principal in wanted if principal in directory.holders()]:
        inform(_describe_issued(renewed))


def run_status(arguments: argparse.Namespace) -> int:
    """Print all certificates and the actions that are due.

    The exit code is 1 if a certificate was not renewed in time, or a process uses an outdated one.
    """
    directory, now = _open_directory(arguments), datetime.now(UTC)
    ends = {f"authority ({phase})": end for phase, end in directory.authorities().items()}
    ends |= {str(principal): holder.expires for principal, holder in (directory.holders() | directory.peers()).items()}
    states = {name: _expiry_advice(name, end - now) for name, end in ends.items()}
    behind = _outdated_advice(directory, arguments.nats) if ends else {}
    states |= behind
    views = [CertificateView(name, int(end.timestamp()) * 10**9, states[name]) for name, end in ends.items()]
    rows = ((name, f"{end:%Y-%m-%d}", states[name] or "valid") for name, end in ends.items())
    columns = ("name", "expires", "state")
    arguments.output.listing(views, columns, rows, empty="no certificates; 'cilia pki init' creates them")
    return int(bool(behind) or any(end - now < OVERDUE_BEFORE for end in ends.values()))


def _outdated_advice(directory: PkiDirectory, nats: str | None) -> dict[str, str]:
    """Return advice for each principal that still uses an outdated certificate."""
    found = {str(Role.NATS): OUTDATED} if nats_has_newest(directory, nats) is False else {}
    found |= {
        str(each): f"does not have the newest certificate authority: 'cilia mesh rotate {each.name}' renews it"
        for each in directory.outdated_peers()
    }
    try:
        with hint_if_slow("checking which certificates the components use"):
            holders = asyncio.run(compare_certificates(directory, nats))
    except Unavailable as reason:
        inform(f"failed to check which certificates the components use: {reason}")
        return found
    if silent := [str(principal) for principal, newest in holders.items() if newest is None]:
        inform(f"these components did not respond, so their certificates were not checked: {', '.join(silent)}")
    outdated = [principal for principal, newest in holders.items() if newest is False]
    return found | {
        str(each): f"uses an outdated certificate: copy {directory.of(each)} to its machine" for each in outdated
    }


def _expiry_advice(name: str, left: timedelta) -> str:
    """Return the action that is due for a certificate with this remaining lifetime, if any."""
    if left < OVERDUE_BEFORE:
        return f"{'expired' if left < timedelta() else f'expires in {left.days} days'}; {_renewal_hint(name)}"
    return _DUE_ACTIONS.get(name, "")


def _renewal_hint(name: str) -> str:
    if name.startswith("authority"):
        return "'cilia pki rotate --authority prepare' renews it"
    return "'cilia pki serve' renews it, but is not running or fails"


def run_authorize(arguments: argparse.Namespace) -> None:
    """Create etcd's users and permissions, and enable its authentication."""
    directory = _open_directory(arguments)
    credentials = directory.of(Principal(Role.KEEPER))
    config = EtcdConfig(endpoints=(arguments.etcd,), tls=credentials, timeout_seconds=arguments.timeout)
    asyncio.run(enforce_permissions(config, directory.cluster))
    inform(f"etcd at {arguments.etcd} now requires a client certificate and enforces each client's permissions")


def _describe_issued(principals: Sequence[Principal]) -> str:
    return f"new certificates for {', '.join(map(str, principals))}"
