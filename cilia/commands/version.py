"""``cilia version``: version of the installed package."""

import argparse
from importlib import metadata

from msgspec import Struct

from cilia.commands.arguments import Nouns, add_output, sole_command


class VersionView(Struct, frozen=True):
    """Result of ``cilia version``."""

    cilia: str


def add_parser(nouns: Nouns) -> None:
    """Add the noun."""
    add_output(sole_command(nouns, "version", show, "  cilia version -o json\n"), VersionView)


def show(arguments: argparse.Namespace) -> None:
    """Print the version."""
    version = metadata.version("cilia")
    if arguments.output.is_data:
        arguments.output.data(VersionView(version))
    else:
        print(f"cilia {version}")
