"""``cilia upgrade``: upgrades the Helm release to this version's chart, and keeps its values."""

import argparse

from cilia.commands.arguments import Parsers, leaf_command
from cilia.commands.kubernetes.choice import cluster_named
from cilia.commands.kubernetes.members import read_control_plane, require_quorum
from cilia.commands.kubernetes.programs import programs_for
from cilia.commands.kubernetes.release import NotInstalled, add_options, installed_values, roll_out


def add_parser(nouns: Parsers) -> None:
    """Add the command."""
    examples = "  cilia upgrade --wait\n  cilia upgrade --set services.hubble.enabled=true\n"
    parser = leaf_command(nouns, "upgrade", upgrade, f"{examples}  cilia upgrade --control-plane node1,node2,node4\n")
    parser.add_argument(
        "--control-plane",
        metavar="NODE,...",
        help="complete list of the nodes that run Cilia's control plane after the upgrade; "
        "keep a majority of the current nodes, so that etcd keeps its quorum (default: unchanged)",
    )
    add_options(parser)


def upgrade(arguments: argparse.Namespace) -> None:
    """Upgrade the release. Values that the user has not set get the new chart's defaults."""
    programs = programs_for(cluster_named(arguments))
    values = installed_values(programs)
    if values is None:
        raise NotInstalled(programs.namespace)
    if arguments.control_plane is not None:
        nodes = read_control_plane(programs, arguments.control_plane)
        require_quorum(programs, values["controlPlane"], nodes)
        values = {**values, "controlPlane": nodes}
    roll_out(programs, {**values, "cleanup": False}, arguments)
