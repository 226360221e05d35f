"""``cilia completion``: prints a shell completion script.

The script is static, so pressing Tab does not have to start Python.
"""

import argparse
import re
from typing import Any, Final

import shtab

from cilia.cli.commands.arguments import Parsers, leaf_command
from cilia.cli.commands.cli import build_parser
from cilia.cli.commands.grammar import ALIASES, COMMANDS, KUBECTL_VERBS, OBJECT_KINDS

_FISH_CONDITION: Final = """\
# Since 3.5, fish evaluates every -n of a completion, so the command line is already scanned.
if not string match -qr '^(2|3[.][0-4])[.]' $version
  function _shtab_cilia_using
    test "$_shtab_cilia_cmdpath" = "$argv"
  end
end"""


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    examples = (
        "  cilia completion bash > /etc/bash_completion.d/cilia\n"
        "  cilia completion zsh > /usr/local/share/zsh/site-functions/_cilia\n"
        "  cilia completion fish > ~/.config/fish/completions/cilia.fish\n"
    )
    parser = leaf_command(commands, "completion", show_script, examples)
    parser.add_argument("shell", choices=("bash", "zsh", "fish"), help="shell to generate the script for")


def show_script(arguments: argparse.Namespace) -> None:
    """Print the completion script for a shell."""
    parser = build_parser()
    _describe_values(parser)
    _add_kubectl_order(_commands_of(parser))
    script = shtab.complete(parser, arguments.shell)
    print(_scan_once(script) if arguments.shell == "fish" else script)


def _scan_once(script: str) -> str:
    """Make fish scan the command line once for each Tab, and not in each of hundreds of conditions.

    The scan becomes a condition of its own, because fish evaluates equal conditions only once.
    """
    script, count = re.subn(r"-n '?_shtab_cilia_using", r"-n _shtab_cilia_scan \g<0>", script)
    return script + _FISH_CONDITION if count else script


def _commands_of(parser: argparse.ArgumentParser) -> Any:
    return next((action for action in parser._actions if isinstance(action.choices, dict)), None)


def _add_kubectl_order(commands: Parsers) -> None:
    """Add completions for kubectl's word order (``get endpoints``).

    The parser lacks these forms, because the CLI reorders them before it parses.
    """
    group = {alias: inner.choices for alias, noun in ALIASES.items() if (inner := _commands_of(commands.choices[noun]))}
    for subcommand, implied in KUBECTL_VERBS.items():
        if implied:
            commands.choices[subcommand] = group[implied][subcommand]
        elif subcommand not in ("apply", "validate"):
            choices = {alias: own[subcommand] for alias, own in group.items() if subcommand in own}
            general = commands.choices.pop(subcommand, None)
            parser = commands.add_parser(
                subcommand, help=COMMANDS[subcommand].summary if general else f"same as 'cilia COMMAND {subcommand}'"
            )
            if general:
                choices = dict.fromkeys((*OBJECT_KINDS, *(["all"] if subcommand == "get" else [])), general) | choices
                for action in general._actions:
                    if action.option_strings and action.option_strings[0] not in parser._option_string_actions:
                        parser._add_action(action)
            parser.add_subparsers().choices.update(choices)


def _describe_values(parser: argparse.ArgumentParser) -> None:
    """Mark the arguments that shtab completes as file names, and list the formats of ``-o``."""
    for action in parser._actions:
        if isinstance(action.choices, dict):
            for inner in action.choices.values():
                _describe_values(inner)
        elif action.dest == "output":
            action.choices = parser.get_default("forms")
        elif action.metavar in ("FILE", "PATH", "DIRECTORY") or action.dest in ("file", "directory", "config"):
            action.complete = shtab.FILE  # type: ignore[attr-defined]
        elif not (action.option_strings or action.choices):  # else zsh completes no option before it
            action.complete = {"zsh": "()"}  # type: ignore[attr-defined]
