"""``cilia docker``: the Docker network driver (docs/getting-started/docker.md)."""

import argparse
import os
import socket
import sys
from pathlib import Path
from typing import Final, NoReturn

from msgspec.structs import asdict, astuple

from cilia.cli.commands.arguments import Parsers, add_group, add_output, command
from cilia.cli.commands.kubernetes.choice import cluster_named, is_kubernetes
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import from_environment, read_tls_files, with_session
from cilia.cli.localcluster.discovery import require_root
from cilia.client.session import Session
from cilia.contracts.docker import AGENT_DOCKER_STATE, PublishedPort
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.names import LABEL_IN_WORDS, is_label
from cilia.contracts.principals import Role
from cilia.runtime.errors import BadInput, Failure
from cilia.runtime.net.identify import identify

AGENT_SECONDS: Final = 3.0
CONNECT_SECONDS: Final = 86_400.0
"""Time for which the driver waits for the bus, because it may start first."""


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    summary = "serve the Docker network driver 'cilia' and the containers' published ports"
    example = "  cilia --nats nats://10.0.0.1:4222 docker serve --nodes node1\n"
    group = add_group(commands, "docker")
    add_ports(group)
    parser = command(group, "serve", run, summary, example)
    parser.add_argument(
        "--nodes",
        type=_parse_nodes,
        default=socket.gethostname().partition(".")[0].lower(),
        metavar="NAMES",
        help="nodes on this machine, comma-separated; containers use the first by default (default: the host name)",
    )
    parser.add_argument(
        "--socket",
        type=Path,
        default="/run/docker/plugins/cilia.sock",
        metavar="PATH",
        help="plugin socket; Docker names the driver after it (default %(default)s)",
    )
    parser.add_argument(
        "--unfiltered-ports",
        action="store_true",
        help="publish ports to remote clients even if the Docker host is itself the Cilia node; "
        "those clients then bypass ingress policy",
    )


def _parse_nodes(text: str) -> list[NodeName]:
    for name in text.split(","):
        if not is_label(name):
            raise argparse.ArgumentTypeError(f"{name!r}: a node name must be {LABEL_IN_WORDS}")
    return [NodeName(name) for name in text.split(",")]


def run(arguments: argparse.Namespace) -> NoReturn:
    """Replace this process with the driver, which serves until it is stopped."""
    if not arguments.nats:
        raise BadInput("docker serve", "specify the URL of the NATS server with --nats or $CILIA_NATS_URLS")
    if is_kubernetes(arguments):
        raise BadInput("docker serve", "specify the name of the cluster with --cluster, and credentials with --tls")
    if credentials := arguments.tls or from_environment(arguments, "CILIA_TLS"):
        holder = identify(Path(credentials))
        if holder.role is Role.DOCKER and holder.name and set(arguments.nodes) != {holder.name}:
            reason = (
                f"the certificate {holder} is valid only for {holder.name}; the certificate 'docker' is for all nodes"
            )
            raise BadInput(f"--nodes {','.join(arguments.nodes)}", reason)
    require_root("the Docker network driver")
    options = {
        "cluster": cluster_named(arguments) or "local",
        "nodes": ",".join(arguments.nodes),
        "socket": arguments.socket,
        "unfiltered-ports": int(arguments.unfiltered_ports),
        "nats-connect-seconds": CONNECT_SECONDS,
    }
    files = {"tls": credentials} if credentials else read_tls_files(arguments)
    options |= {f"nats-{name.replace('_', '-')}": path for name, path in files.items() if path}
    program = (sys.executable, "-P", "-m", "services.docker", *(f"--{name}={each}" for name, each in options.items()))
    os.execve(sys.executable, program, os.environ | {"CILIA_NATS_URLS": arguments.nats})


class PortView(PublishedPort, frozen=True):
    """A published port, and a node on its Docker host."""

    node: str


def add_ports(group: Parsers) -> None:
    """Add the subcommand."""
    examples = "  cilia docker ports\n  cilia docker ports shop-redis-1 -o json\n"
    parser = command(group, "ports", with_session(list_ports), "list the published ports of containers", examples)
    parser.add_argument("container", nargs="?", metavar="CONTAINER", help="Docker's name of a container")
    add_output(parser, list[PortView])


async def list_ports(arguments: argparse.Namespace, session: Session) -> int:
    """Print the ports that the drivers have reported. Return 1 if an agent did not respond.

    Docker shows published ports only for its own drivers.
    """
    nodes = list(await session.agents())
    reports = await session.call_nodes(nodes, AGENT_DOCKER_STATE, Empty(), AGENT_SECONDS)
    views: list[PortView] = []
    for node, report in reports.items():
        if isinstance(report, Failure):
            inform(f"failed to read the ports of {node}: {report}")
            continue
        for problem in report.problems:
            inform(f"{node}: {problem}")
        views += [
            PortView(**asdict(each), node=node)
            for each in report.ports
            if arguments.container in (None, each.container)
        ]
    if arguments.container and not views:
        raise BadInput(f"container {arguments.container!r}", "no running container of this name has a published port")
    views.sort(key=astuple)
    rows = (
        (each.container, f"{each.target}/{each.protocol}", each.host or "*", each.port, each.node) for each in views
    )
    arguments.output.listing(
        views, ("container", "port", "host-ip", "host-port", "node"), rows, empty="no published ports"
    )
    return int(any(isinstance(each, Failure) for each in reports.values()))
