"""``cilia endpoint``: the pods that are connected."""

from cilia.commands.arguments import Nouns, noun
from cilia.commands.endpoint import changes, views


def add_parser(nouns: Nouns) -> None:
    """Add the noun."""
    verbs = noun(nouns, "endpoint")
    views.add_verbs(verbs)
    changes.add_verbs(verbs)
