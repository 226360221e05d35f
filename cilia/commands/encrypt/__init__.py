"""``cilia encrypt``: WireGuard encryption between nodes (docs/guides/encryption.md)."""

from cilia.commands.arguments import Parsers, add_group
from cilia.commands.encrypt import changes, status


def add_parser(nouns: Parsers) -> None:
    """Add the command and its subcommands."""
    verbs = add_group(nouns, "encrypt")
    status.add_verbs(verbs)
    changes.add_verbs(verbs)
