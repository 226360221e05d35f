"""``cilia credentials``: gives a client of the bus its URLs and its certificate."""

import argparse
import hashlib
import os
import shlex
import subprocess
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from cilia.cli.commands.admin.pki import EXPIRY_WARNING
from cilia.cli.commands.admin.pki_servers import reloading_servers
from cilia.cli.commands.arguments import Parsers, add_output, leaf_command
from cilia.cli.commands.kubernetes.choice import cluster_named, is_kubernetes
from cilia.cli.commands.kubernetes.objects import Secret
from cilia.cli.commands.kubernetes.programs import ProgramFailed, programs_for
from cilia.cli.commands.output import inform
from cilia.cli.commands.status.logs import COMPOSE_URLS
from cilia.cli.localcluster.discovery import cluster_names, credentials_directory, find_cluster
from cilia.cli.localcluster.forwarder import forward_bus
from cilia.contracts.installation import ADMIN_SECRET, CLUSTER_KEY, OBSERVER_SECRET, SECRET_USER, URLS_KEY
from cilia.contracts.principals import Principal, Role
from cilia.runtime.errors import BadInput, Unavailable
from cilia.runtime.files.disk import replace_file
from cilia.runtime.net.identify import identify
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY
from cilia.runtime.pki.directory import LOOPBACK_HOSTS, PkiDirectory, read_principals

_BELOW_HOME: Final = ".config/cilia/credentials"
_EXAMPLES: Final = """\
  cilia credentials --admin
  cilia credentials --cluster k8s --to tls -o json

To set the variables in a shell: eval "$(cilia credentials)"
"""
FILES: Final = (CA_FILE, CERTIFICATE, KEY)
_CHOICES: Final = "select a cluster with --compose, --cluster NAME or --cluster k8s, or with --nats and --directory"


# Gets a client's credentials from each kind of installation.


class ClientSettings(Struct, frozen=True):
    """All that a client needs. ``files`` has the content of each of :data:`FILES`."""

    urls: str
    cluster: str
    files: dict[str, str]


def fetch_credentials(arguments: argparse.Namespace) -> tuple[Principal, ClientSettings]:
    """Return the client's principal and its settings.

    The variables that an earlier call has exported never select another cluster.
    """
    role, name = Role.ADMIN if arguments.admin else Role.OBSERVER, cluster_named(arguments)
    if is_kubernetes(arguments) and not arguments.compose:
        for option in ("name", "directory"):
            if value := getattr(arguments, option):
                reason = f"on Kubernetes, clients share the certificate {role}.{SECRET_USER}, which is in a Secret"
                raise BadInput(f"--{option} {value}", reason)
        return Principal(role, SECRET_USER), _from_kubernetes(name, role)
    (principal,) = read_principals([f"{role}.{identify(None).name if arguments.name is None else arguments.name}"])
    if arguments.compose:
        return principal, _from_compose(arguments.cluster or "local", principal)
    if path := arguments.directory or os.environ.get("CILIA_PKI"):
        if not arguments.nats:
            raise BadInput(str(path), "specify the NATS servers of this PKI directory with --nats or $CILIA_NATS_URLS")
        directory = PkiDirectory(Path(path), name or "local")
        files = _issue_if_needed(directory, principal, arguments.nats)
        return principal, ClientSettings(arguments.nats, directory.cluster, files=files)
    is_overridden = arguments.cluster and arguments.nats == os.environ.get("CILIA_NATS_URLS")
    urls = None if is_overridden else arguments.nats
    if not urls and cluster_names():
        return principal, _from_local_cluster(name, principal)
    if not urls or urls in COMPOSE_URLS:
        return principal, _from_compose(name or "local", principal)
    raise BadInput("--nats or $CILIA_NATS_URLS", f"the certificate authority of these servers is unknown; {_CHOICES}")


def _from_kubernetes(cluster: str, role: Role) -> ClientSettings:
    programs, name = programs_for(cluster), ADMIN_SECRET if role is Role.ADMIN else OBSERVER_SECRET
    secret = programs.find(Secret, "secret", name)
    if secret is None:
        reason = f"there is no Secret {programs.namespace}/{name}; 'cilia install' or 'cilia upgrade' creates it"
        raise Unavailable("Cilia in Kubernetes", reason)
    items = {key: value.decode() for key, value in secret.data.items()}
    return ClientSettings(items[URLS_KEY], items[CLUSTER_KEY], files={each: items[each] for each in FILES})


def _from_local_cluster(name: str, principal: Principal) -> ClientSettings:
    cluster = find_cluster(name)
    if not cluster.credentials:
        advice = f"connect to {cluster.nats} under 'ip netns exec {cluster.hub}'"
        raise BadInput(f"cluster {cluster.name!r}", f"it has no credentials, because it runs with --insecure; {advice}")
    files = _issue_if_needed(PkiDirectory(credentials_directory(cluster.name), cluster.name), principal, None)
    return ClientSettings(forward_bus(cluster), cluster.name, files=files)


def _issue_if_needed(directory: PkiDirectory, principal: Principal, nats: str | None) -> dict[str, str]:
    """Return a principal's files. Issuing also renews the certificate of NATS, and reloads it."""
    holders, now = directory.holders(), datetime.now(UTC)
    client, server = holders.get(principal), holders.get(Principal(Role.NATS))
    if not (client and server and client.expires - now > EXPIRY_WARNING and {*LOOPBACK_HOSTS} <= {*server.hosts}):
        with reloading_servers(directory, nats):
            directory.issue([principal], (), now)
    return {name: (directory.of(principal) / name).read_text() for name in FILES}


def _from_compose(cluster: str, principal: Principal) -> ClientSettings:
    """Run this command in a container that has the cluster's PKI. That needs no checkout."""
    project, prefix = os.environ.get("COMPOSE_PROJECT_NAME") or "cilia", "" if cluster == "local" else f"{cluster}-"
    server = f"{project}-{prefix}nats-1"
    try:
        port = _run_docker("port", server, "4222/tcp").strip().rpartition(":")[2]
    except ProgramFailed as error:
        reason = f"{error}; start it with 'docker compose up --wait', or {_CHOICES}; a local cluster needs root"
        raise Unavailable(f"the Compose cluster {cluster!r}", reason) from error
    container = ["--rm", "--pull=never", "--read-only", "--cap-drop=ALL", f"--network=container:{server}"]
    container += [f"--volume={project}_{prefix}pki:/pki", "cilia"]
    command = ["cilia", "credentials", "--embed", "--output=json", "--directory=/pki", f"--cluster={cluster}"]
    command += ["--nats=nats://127.0.0.1:4222", f"--name={principal.name}"]
    command += ["--admin"] if principal.role is Role.ADMIN else []
    items = msgspec.json.decode(_run_docker("run", *container, *command), type=dict[str, str])
    return ClientSettings(f"nats://127.0.0.1:{port}", cluster, {each: items[each] for each in FILES})


def _run_docker(*words: str) -> str:
    try:
        ended = subprocess.run(("docker", *words), input="", capture_output=True, text=True, check=False)
    except FileNotFoundError:
        raise ProgramFailed("docker", "not found on $PATH") from None
    if ended.returncode:
        raise ProgramFailed("docker", ended.stderr.strip())
    if ended.stderr:
        inform(ended.stderr.strip())
    return ended.stdout


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = leaf_command(commands, "credentials", run, _EXAMPLES)
    parser.add_argument("--admin", action="store_true", help="allow changes; by default, the client can only read")
    parser.add_argument("--name", help="the client's name in its certificate (default: your login name)")
    summary = f"directory for the certificate and its key (default: below ~/{_BELOW_HOME})"
    parser.add_argument("--to", type=Path, metavar="DIRECTORY", help=summary)
    summary = "write no files, but print shell commands that do; for use through sudo, ssh or a container"
    parser.add_argument("--embed", action="store_true", help=summary)
    parser.add_argument("--url", help="NATS URLs to print, if the client reaches the servers at other addresses")
    source = parser.add_mutually_exclusive_group()
    summary = "use the cluster of compose.yaml, even if a local cluster runs"
    source.add_argument("--compose", action="store_true", help=summary)
    source.add_argument("--directory", type=Path, help="PKI directory of the cluster at --nats (default: $CILIA_PKI)")
    add_output(parser, dict[str, str], "shell", default="shell")


def run(arguments: argparse.Namespace) -> None:
    """Get the credentials, store them, and print the variables that lead to them."""
    principal, settings = fetch_credentials(arguments)
    settings = replace(settings, urls=arguments.url or settings.urls)
    default = _default_directory(principal, settings)
    directory = (arguments.to or Path.home() / default).absolute()
    if not arguments.embed:
        _write_files(settings, directory)
    if arguments.output.is_data:
        tls = settings.files if arguments.embed else {"CILIA_TLS": str(directory)}
        arguments.output.data({"CILIA_NATS_URLS": settings.urls, "CILIA_CLUSTER": settings.cluster, **tls})
    elif arguments.embed:
        start = '"$HOME"/' if arguments.to is None else "" if arguments.to.is_absolute() else '"$PWD"/'
        print(_format_script(settings, start + shlex.quote(str(arguments.to or default))))
    else:
        print(_format_exports(settings, shlex.quote(str(directory))))


def _default_directory(principal: Principal, settings: ClientSettings) -> Path:
    """Return a path relative to the home directory. Clusters of one name differ in their CA."""
    authority = hashlib.sha256(settings.files[CA_FILE].encode()).hexdigest()[:8]
    return Path(_BELOW_HOME, authority, str(principal))


def _write_files(settings: ClientSettings, directory: Path) -> None:
    directory.mkdir(0o700, parents=True, exist_ok=True)
    for name in FILES:
        replace_file(directory / name, settings.files[name].encode(), is_private=True)


def _format_exports(settings: ClientSettings, quoted_directory: str) -> str:
    urls, cluster = shlex.quote(settings.urls), shlex.quote(settings.cluster)
    return f"export CILIA_NATS_URLS={urls} CILIA_TLS={quoted_directory} CILIA_CLUSTER={cluster}"


def _format_script(settings: ClientSettings, quoted_directory: str) -> str:
    """Return shell commands that write the files, and set the variables only if that succeeds."""
    steps = ["umask 077", f"mkdir -p {quoted_directory}", f"cd {quoted_directory}", f"rm -f {' '.join(FILES)}"]
    steps += [f"printf %s {shlex.quote(settings.files[name])} >{name}" for name in FILES]
    return f"({' && '.join(steps)}) && {_format_exports(settings, quoted_directory)}"
