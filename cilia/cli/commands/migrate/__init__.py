"""``cilia migrate``: checks a Cilium installation, and replaces it with Cilia."""

from cilia.cli.commands.arguments import Parsers, add_group
from cilia.cli.commands.migrate import check, cleanup, move, status


def add_parser(commands: Parsers) -> None:
    """Add the command and its subcommands."""
    subcommands = add_group(commands, "migrate")
    check.add_subcommand(subcommands)
    status.add_subcommand(subcommands)
    move.add_subcommand(subcommands)
    cleanup.add_subcommand(subcommands)
