"""``cilia validate``: checks manifest files for errors, without a cluster."""

import argparse

from cilia.cli.commands.arguments import Parsers, add_allow_unenforced, add_namespace, add_output, leaf_command
from cilia.cli.commands.objects.files import Objects, read_objects
from cilia.cli.commands.objects.stores import STORES
from cilia.cli.commands.policy.apply import ValidObject, print_valid
from cilia.cli.commands.policy.files import add_file_options


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    examples = "  cilia validate -f shop.yaml\n  cilia validate -f manifests/ -R --strict\n"
    parser = leaf_command(commands, "validate", validate, examples)
    add_file_options(parser, required=True, things="Cilia objects")
    add_namespace(parser)
    add_allow_unenforced(parser)
    add_output(parser, list[ValidObject], "name")


def validate(arguments: argparse.Namespace) -> int:
    """Print the objects of the files, if all are valid."""
    return print_objects(arguments, read_objects(arguments, allow_unenforced=arguments.allow_unenforced))


def print_objects(arguments: argparse.Namespace, objects: Objects) -> int:
    """Print valid objects and their warnings. Returns the exit code."""
    valid = [each for owner, found in objects.items() for each in STORES[owner].check(found.values())]
    return print_valid(arguments, valid)
