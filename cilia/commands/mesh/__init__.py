"""``cilia mesh``: connections with other clusters (docs/guides/mesh-setup.md)."""

from cilia.commands.arguments import Nouns, noun
from cilia.commands.mesh import check, connect, disconnect, invitations, status


def add_parser(nouns: Nouns) -> None:
    """Add the command."""
    verbs = noun(nouns, "mesh")
    for module in (status, check, connect, invitations, disconnect):
        module.add_verbs(verbs)
