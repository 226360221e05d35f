"""Generates the command reference from the argument parser of ``cilia``."""

import argparse
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from cilia.cli.commands.cli import GLOBAL_OPTIONS, build_parser
from tools.reference.markdown import escape, links, sentence, table

_INTRODUCTION: Final = """\
# Command reference

[The command line](cli.md) explains the grammar, the output formats and the exit codes. Each command's
`--help` has examples. An option that several commands share is described at the first of them.
All commands accept these options:"""

_Row = tuple[str, str]
"""The form of an argument, and its description."""


def render() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield _INTRODUCTION
    yield table(
        ("option", "description"), [(f"`{flag} {value}`", escape(text)) for flag, value, text in GLOBAL_OPTIONS]
    )
    commands = [*_subcommands(build_parser())]
    yield table(("command", "purpose"), [(links([parser.prog]), escape(text)) for parser, text in commands])
    described: dict[_Row, str] = {}
    for parser, summary in commands:
        yield from _command(parser, summary, described)


def _subcommands(parser: argparse.ArgumentParser) -> Iterator[tuple[argparse.ArgumentParser, str]]:
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            yield from ((action.choices[each.dest], each.help or "") for each in action._choices_actions)


def _command(parser: argparse.ArgumentParser, summary: str, described: dict[_Row, str]) -> Iterator[str]:
    """Yield the blocks of a command and its subcommands.

    ``described`` has the command that describes each option so far, and gains the new options.
    """
    yield f"{'##' if parser.prog.count(' ') == 1 else '###'} {parser.prog}"
    yield escape(sentence(parser.description or summary))
    rows, shared = [], defaultdict(list)
    for action, row in _arguments(parser):
        first = described.setdefault(row, parser.prog) if action.option_strings else parser.prog
        if first == parser.prog:
            rows.append(row)
        else:
            shared[first].append(f"`{_long_flag(action)}`{_requirement(action)}")
    yield table(("argument", "description"), rows)
    yield "\n".join(f"- As for {links([first])}: {', '.join(flags)}" for first, flags in shared.items())
    for subcommand, its_summary in _subcommands(parser):
        yield from _command(subcommand, its_summary, described)


def _arguments(parser: argparse.ArgumentParser) -> Iterator[tuple[argparse.Action, _Row]]:
    """Yield a command's positional arguments and then its options, except the global ones."""
    formatter = parser._get_formatter()
    everywhere = {"--help", *(flag for flag, _, _ in GLOBAL_OPTIONS)}
    for action in sorted(parser._actions, key=lambda each: bool(each.option_strings)):
        if action.help == argparse.SUPPRESS or action.nargs == argparse.PARSER or everywhere & {*action.option_strings}:
            continue
        value = formatter._format_args(action, action.dest.upper())
        form = f"{', '.join(action.option_strings)} {value}".strip()
        description = escape(formatter._expand_help(action)) if action.help else ""
        yield action, (f"`{form}`{_requirement(action)}", description)


def _requirement(action: argparse.Action) -> str:
    return " (required)" if action.required and action.option_strings else ""


def _long_flag(action: argparse.Action) -> str:
    return next((flag for flag in action.option_strings if flag.startswith("--")), action.option_strings[0])
