"""``cilia docker ports``: lists published ports, which Docker shows only for its own drivers."""

import argparse
from typing import Final

from msgspec.structs import asdict, astuple

from cilia.cli.commands.arguments import Parsers, add_output, command
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import with_session
from cilia.client.session import Session
from cilia.contracts.docker import AGENT_DOCKER_STATE, PublishedPort
from cilia.contracts.messages import Empty
from cilia.runtime.errors import BadInput, Failure

AGENT_SECONDS: Final = 3.0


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
    """Print the ports that the drivers have reported. Return 1 if an agent did not respond."""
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
