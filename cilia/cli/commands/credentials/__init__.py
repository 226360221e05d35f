"""``cilia credentials``: gives a client of the bus its URLs and its certificate."""

import argparse
import hashlib
import shlex
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cilia.cli.commands.arguments import Parsers, add_output, leaf_command
from cilia.cli.commands.credentials.sources import FILES, ClientSettings, fetch_credentials
from cilia.contracts.principals import Principal
from cilia.runtime.files.disk import replace_file
from cilia.runtime.net.tls import CA_FILE

_BELOW_HOME: Final = ".config/cilia/credentials"
_EXAMPLES: Final = """\
  cilia credentials --admin
  cilia credentials --cluster k8s --to tls -o json

To set the variables in a shell: eval "$(cilia credentials)"
"""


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
