"""``cilia service``: manages Services, their backends, and LoadBalancer address pools.

Manifest files and the revision history work as in ``cilia policy``.
"""

from cilia.cli.commands.arguments import Parsers, add_group
from cilia.cli.commands.service import changes, history, pools, trace, views


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    subcommands = add_group(commands, "service")
    for module in (changes, views, trace, pools, history):
        module.add_subcommands(subcommands)
