"""``cilia service``: manages Services, their backends, and LoadBalancer address pools.

Manifest files and the revision history work as in ``cilia policy``.
"""

from cilia.commands.arguments import Nouns, noun
from cilia.commands.service import changes, history, pools, trace, views


def add_parser(nouns: Nouns) -> None:
    """Add the command."""
    verbs = noun(nouns, "service")
    for module in (changes, views, trace, pools, history):
        module.add_verbs(verbs)
