"""``cilia gateway``: shows the gateways of Gateways and Ingresses, and explains requests."""

from cilia.cli.commands.arguments import Parsers, add_group
from cilia.cli.commands.gateway import explain, views


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    subcommands = add_group(commands, "gateway")
    views.add_subcommands(subcommands)
    explain.add_subcommands(subcommands)
