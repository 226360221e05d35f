"""Generates the command reference from the argument parser of ``cilia``."""

import argparse
from collections.abc import Iterator
from typing import Final

from cilia.cli.commands.cli import GLOBAL_OPTIONS, build_parser
from tools.reference.markdown import escape, links, sentence, table

_INTRODUCTION: Final = """\
# Command reference

[The command line](cli.md) explains the grammar, the output formats and the exit codes. Each command's
`--help` has examples. All commands accept these options:"""


def render() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield _INTRODUCTION
    yield table(
        ("option", "description"), [(f"`{flag} {value}`", escape(text)) for flag, value, text in GLOBAL_OPTIONS]
    )
    commands = [*_subcommands(build_parser())]
    yield table(("command", "purpose"), [(links([parser.prog]), escape(text)) for parser, text in commands])
    for parser, summary in commands:
        yield from _command(parser, summary)


def _subcommands(parser: argparse.ArgumentParser) -> Iterator[tuple[argparse.ArgumentParser, str]]:
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            yield from ((action.choices[each.dest], each.help or "") for each in action._choices_actions)


def _command(parser: argparse.ArgumentParser, summary: str) -> Iterator[str]:
    yield f"{'##' if parser.prog.count(' ') == 1 else '###'} {parser.prog}"
    yield escape(sentence(parser.description or summary))
    formatter, rows = parser._get_formatter(), []
    everywhere = {"--help", *(flag for flag, _, _ in GLOBAL_OPTIONS)}
    for action in sorted(parser._actions, key=lambda each: bool(each.option_strings)):
        if action.help == argparse.SUPPRESS or action.nargs == argparse.PARSER or everywhere & {*action.option_strings}:
            continue
        value = formatter._format_args(action, action.dest.upper())
        form = f"{', '.join(action.option_strings)} {value}".strip()
        required = " (required)" if action.required and action.option_strings else ""
        rows.append((f"`{form}`{required}", escape(formatter._expand_help(action)) if action.help else ""))
    yield table(("argument", "description"), rows)
    for each in _subcommands(parser):
        yield from _command(*each)
