"""``cilia policy``: one module for each subcommand or group of related subcommands."""

from cilia.cli.commands.arguments import Parsers, add_group
from cilia.cli.commands.policy import (
    apply,
    cases,
    diff,
    edit,
    explain,
    generate,
    history,
    hosts,
    modes,
    shadow,
    verdicts,
    views,
    watch,
)

SUBCOMMANDS = (apply, edit, views, explain, history, modes, watch, verdicts, cases, diff, generate, shadow, hosts)
"""The modules, in the order in which ``--help`` lists their subcommands."""


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    subcommands = add_group(commands, "policy")
    for module in SUBCOMMANDS:
        module.add_subcommands(subcommands)
