"""``cilia encrypt``: WireGuard encryption between nodes (docs/guides/encryption.md)."""

from cilia.cli.commands.arguments import Parsers, add_group
from cilia.cli.commands.encrypt import changes, status


def add_parser(commands: Parsers) -> None:
    """Add the command and its subcommands."""
    subcommands = add_group(commands, "encrypt")
    status.add_subcommands(subcommands)
    changes.add_subcommands(subcommands)
