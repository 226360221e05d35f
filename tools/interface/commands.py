"""Lists the CLI's commands, flags, choices and JSON fields, for the compatibility check."""

import argparse
from collections.abc import Iterator
from typing import Final

from cilia.cli.commands.cli import build_parser
from tools.interface import Facts
from tools.interface.kinds import Direction, describe_schema
from tools.schema import build_schema

_MANY: Final = 3
"""Number of positional arguments that are recorded for one that takes any number."""


def collect_commands() -> Facts:
    """Yield the subcommands, flags and choices of each command, and the fields of its result."""
    definitions = build_schema()["$defs"]
    for name, parser in _walk("cilia", build_parser()):
        yield from ((f"command {name}", each) for each in _words(parser))
        if schema := definitions.get(name.replace(" ", ".")):
            yield from describe_schema(
                Direction.OUTPUT, f"json {name.removeprefix('cilia ')}", "$", schema, definitions
            )


def _walk(name: str, parser: argparse.ArgumentParser) -> Iterator[tuple[str, argparse.ArgumentParser]]:
    yield name, parser
    for action in parser._actions:
        if isinstance(action.choices, dict):
            first_names = {inner: word for word, inner in reversed(action.choices.items())}
            for inner, word in first_names.items():
                yield from _walk(f"{name} {word}", inner)


def _words(parser: argparse.ArgumentParser) -> Iterator[str]:
    positionals = sum(_MANY if each.nargs in ("*", "+") else 1 for each in parser._actions if not each.option_strings)
    yield from (f"<{number + 1}>" for number in range(positionals))
    yield from (f"--output={form}" for form in parser.get_default("forms") or ())
    for action in parser._actions:
        yield from (flag for flag in action.option_strings if flag not in ("-h", "--help"))
        for prefix in [f"{flag}=" for flag in action.option_strings if flag.startswith("--")] or [""]:
            yield from (f"{prefix}{choice}" for choice in action.choices or ())
