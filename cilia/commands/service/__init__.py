"""``cilia service``: services, their backends and pools; files and revisions as of policies."""

from cilia.commands.arguments import Nouns, noun
from cilia.commands.service import changes, history, pools, trace, views


def add_parser(nouns: Nouns) -> None:
    """Add the noun."""
    verbs = noun(nouns, "service")
    for module in (changes, views, trace, pools, history):
        module.add_verbs(verbs)
