"""``cilia version``: the version and commit of the command line and of a running cluster."""

import argparse
import sys
from typing import Final

from msgspec import Struct

from cilia import __version__, find_commit
from cilia.cli.commands.arguments import Parsers, add_output, leaf_command
from cilia.cli.commands.output import inform, warn
from cilia.contracts.builds import BuildGroup

UNKNOWN: Final = "unknown"
_EXAMPLES: Final = """\
  cilia version --client
  cilia version -o json

The exit code is 0 even if no cluster responds.
"""


class VersionView(Struct, frozen=True):
    """Result of ``cilia version``. An unknown version or commit is empty."""

    cilia: str
    commit: str
    components: dict[str, tuple[BuildGroup, ...]]
    """Component, or ``agent`` -> the builds that its processes run."""
    problems: tuple[str, ...]
    """Reasons why the cluster, or a part of it, is missing from ``components``."""


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = leaf_command(commands, "version", show_versions, _EXAMPLES)
    parser.add_argument("--client", action="store_true", help="do not contact a cluster")
    add_output(parser, VersionView)


def show_versions(arguments: argparse.Namespace) -> None:
    """Print the command line's version immediately, then the versions in the cluster."""
    view = VersionView(__version__, find_commit(), {}, ())
    if not arguments.output.is_data:
        print(f"cilia {view.cilia}\ncommit {view.commit or UNKNOWN}")
        sys.stdout.flush()
    if not arguments.client:
        from cilia.cli.commands.admin.running_builds import collect_builds  # --client does not need the bus

        view = VersionView(view.cilia, view.commit, *collect_builds(arguments))
    if arguments.output.is_data:
        arguments.output.data(view)
    elif view.components:
        rows = [(component, *_format_cells(group)) for component, groups in view.components.items() for group in groups]
        print()
        arguments.output.table(("COMPONENT", "VERSION", "COMMIT", "COUNT", "NAMES"), rows, empty="", extra=("NAMES",))
    for problem in view.problems:
        (warn if view.components else inform)(problem)


def _format_cells(group: BuildGroup) -> tuple[object, ...]:
    names = ",".join(group.names) + (",..." if group.count > len(group.names) else "")
    return group.build.version or UNKNOWN, group.build.commit or UNKNOWN, group.count, names
