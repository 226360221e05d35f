"""Registers ``cilia policy`` and its subcommands."""

from cilia.commands.arguments import Nouns, noun
from cilia.commands.policy import (
    apply,
    cases,
    diff,
    edit,
    explain,
    generate,
    history,
    modes,
    shadow,
    verdicts,
    views,
    watch,
)

VERBS = (apply, edit, views, explain, history, modes, watch, verdicts, cases, diff, generate, shadow)
"""The modules, in the order in which ``--help`` lists their subcommands."""


def add_parser(nouns: Nouns) -> None:
    """Add the command."""
    verbs = noun(nouns, "policy")
    for module in VERBS:
        module.add_verbs(verbs)
