"""``cilia demo``: a guided tour on a local cluster."""

import argparse
import shutil
from pathlib import Path

from cilia.cli.commands.arguments import Parsers, leaf_command
from cilia.cli.commands.output import inform
from cilia.cli.localcluster.discovery import require_root
from cilia.runtime.errors import BadInput
from cilia.runtime.files.resources import EXAMPLES


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = leaf_command(commands, "demo", run, "  cilia demo --keep\n  cilia demo --copy-examples examples\n")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--keep", action="store_true", help="leave the cluster 'demo' running afterwards")
    choice.add_argument(
        "--copy-examples", type=Path, metavar="DIRECTORY", help="only copy the example manifests to a new directory"
    )


def run(arguments: argparse.Namespace) -> int:
    """Run the demo, or copy its manifests."""
    if directory := arguments.copy_examples:
        try:
            shutil.copytree(EXAMPLES, directory)
        except OSError as error:
            raise BadInput("--copy-examples", f"cannot create {directory}: {error.strerror or error}") from error
        inform(f"copied the examples to {directory}")
        return 0
    from cilia.cli.localcluster.demo.shop import NAME
    from cilia.cli.localcluster.demo.tour import run_demo

    if arguments.cluster not in (None, NAME):
        raise BadInput("--cluster", f"cannot use {arguments.cluster!r}: the demo starts its own cluster, {NAME!r}")
    require_root("the demo")
    return run_demo(keep=arguments.keep)
