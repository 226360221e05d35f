"""``cilia endpoint``: lists, creates, changes and deletes endpoints (connected pods)."""

from cilia.cli.commands.arguments import Parsers, add_group
from cilia.cli.commands.endpoint import changes, views


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    subcommands = add_group(commands, "endpoint")
    views.add_subcommands(subcommands)
    changes.add_subcommands(subcommands)
