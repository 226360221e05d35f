"""``cilia migrate``: checks and cleans up a Cilium installation, so that Cilia can replace it."""

from cilia.commands.arguments import Parsers, add_group
from cilia.commands.migrate import check, cleanup


def add_parser(nouns: Parsers) -> None:
    """Add the command and its subcommands."""
    verbs = add_group(nouns, "migrate")
    check.add_verb(verbs)
    cleanup.add_verb(verbs)
