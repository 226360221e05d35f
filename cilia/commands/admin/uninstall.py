"""``cilia uninstall``: removes the Helm release, and cleans up the nodes and their Node objects.

The CRDs and their objects remain, so that the next installation finds the policies. If the command
is interrupted, running it again completes the removal.
"""

import argparse
import json
import sys
from typing import Final

from cilia.commands.admin.cleanup import NotConfirmed
from cilia.commands.arguments import Parsers, add_seconds, leaf_command
from cilia.commands.kubernetes.choice import cluster_named
from cilia.commands.kubernetes.objects import Items, Node, without_condition, without_taint
from cilia.commands.kubernetes.programs import ProgramFailed, Programs, programs_for
from cilia.commands.kubernetes.release import RELEASE, Values, installed_values, put_release
from cilia.commands.output import inform
from cilia.contracts.installation import SECRET_LABELS
from cilia.errors import Failure

MAX_ATTEMPTS: Final = 5


class NodesNotClean(Failure):
    """The cleanup did not finish on all nodes in time."""

    def __init__(self, namespace: str) -> None:
        super().__init__(
            f"cleanup has not finished on all nodes: 'kubectl -n {namespace} get pods -o wide' shows which; "
            "run this command again, and add --force to skip those nodes"
        )


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = leaf_command(commands, "uninstall", uninstall, "  cilia uninstall\n  cilia uninstall --yes --force\n")
    parser.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    parser.add_argument("--force", action="store_true", help="continue even if a node is not cleaned up in time")
    add_seconds(parser, "--timeout", 300.0, "time to wait for node cleanup (default %(default)s)")


def uninstall(arguments: argparse.Namespace) -> None:
    """Clean up the nodes, and delete the Helm release and Cilia's Secrets."""
    programs = programs_for(cluster_named(arguments))
    values = installed_values(programs)
    if not arguments.yes:
        inform("All pods in the cluster will lose their network.")
        if not sys.stdin.isatty() or input("Remove Cilia? ") != "yes":
            raise NotConfirmed
    if values is not None:
        _clean_nodes(programs, values, arguments)
        programs.helm("uninstall", RELEASE)
    selector = ",".join(f"{key}={value}" for key, value in SECRET_LABELS.items())
    programs.kubectl("delete", "secrets", f"--selector={selector}")
    _release_nodes(programs)
    inform("Cilia was removed; its CRDs and custom resources were kept")


def _clean_nodes(programs: Programs, values: Values, arguments: argparse.Namespace) -> None:
    put_release(programs, {**values, "cleanup": True})
    inform("waiting for the nodes to be cleaned up")
    try:
        programs.kubectl("rollout", "status", "daemonset/cilia-cleanup", f"--timeout={max(1, arguments.timeout):.0f}s")
    except ProgramFailed as error:
        if not arguments.force:
            raise NodesNotClean(programs.namespace) from error


def _release_nodes(programs: Programs) -> None:
    """Remove Cilia's taints and conditions from the Nodes. Retry after a concurrent change."""
    for _ in range(MAX_ATTEMPTS):
        failure = None
        for node in programs.get(Items[Node], "nodes").items:
            for patch, options in ((without_taint(node), ()), (without_condition(node), ("--subresource=status",))):
                try:
                    if patch:
                        words = ("patch", "node", node.metadata.name, *options, "--type=json")
                        programs.kubectl(*words, f"--patch={json.dumps(patch)}")
                except ProgramFailed as error:
                    failure = error
        if failure is None:
            return
    assert failure is not None
    raise failure
