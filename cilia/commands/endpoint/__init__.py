"""``cilia endpoint``: lists, creates, changes and deletes endpoints (connected pods)."""

from cilia.commands.arguments import Parsers, add_group
from cilia.commands.endpoint import changes, views


def add_parser(nouns: Parsers) -> None:
    """Add the command."""
    verbs = add_group(nouns, "endpoint")
    views.add_verbs(verbs)
    changes.add_verbs(verbs)
