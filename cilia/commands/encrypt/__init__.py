"""``cilia encrypt``: WireGuard encryption between nodes (docs/guides/encryption.md)."""

from cilia.commands.arguments import Nouns, noun
from cilia.commands.encrypt import changes, status


def add_parser(nouns: Nouns) -> None:
    """Add the command and its subcommands."""
    verbs = noun(nouns, "encrypt")
    status.add_verbs(verbs)
    changes.add_verbs(verbs)
