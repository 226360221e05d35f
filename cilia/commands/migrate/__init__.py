"""``cilia migrate``: checks and cleans up a Cilium installation, so that Cilia can replace it."""

from cilia.commands.arguments import Parsers, add_group
from cilia.commands.migrate import check, cleanup


def add_parser(commands: Parsers) -> None:
    """Add the command and its subcommands."""
    subcommands = add_group(commands, "migrate")
    check.add_subcommand(subcommands)
    cleanup.add_subcommand(subcommands)
