"""``cilia migrate``: checks and cleans up a Cilium installation, so that Cilia can replace it."""

from cilia.commands.arguments import Nouns, noun
from cilia.commands.migrate import check, cleanup


def add_parser(nouns: Nouns) -> None:
    """Add the command and its subcommands."""
    verbs = noun(nouns, "migrate")
    check.add_verb(verbs)
    cleanup.add_verb(verbs)
