"""``cilia endpoint``: lists, creates, changes and deletes endpoints (connected pods)."""

from cilia.commands.arguments import Nouns, noun
from cilia.commands.endpoint import changes, views


def add_parser(nouns: Nouns) -> None:
    """Add the command."""
    verbs = noun(nouns, "endpoint")
    views.add_verbs(verbs)
    changes.add_verbs(verbs)
