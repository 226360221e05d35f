"""``cilia mesh``: connections with other clusters (docs/guides/mesh.md)."""

from cilia.cli.commands.arguments import Parsers, add_group
from cilia.cli.commands.mesh import check, connect, disconnect, invitations, status


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    subcommands = add_group(commands, "mesh")
    for module in (status, check, connect, invitations, disconnect):
        module.add_subcommands(subcommands)
