"""``cilia uninstall``: removes the Helm release, and cleans up the nodes and their Node objects.

The CRDs and their objects remain, so that the next installation finds the policies. If the command
is interrupted, running it again completes the removal.
"""

import argparse
import json
import sys
from typing import Final

from cilia.cli.commands.admin.cleanup import NotConfirmed
from cilia.cli.commands.arguments import Parsers, add_seconds, leaf_command
from cilia.cli.commands.kubernetes.choice import cluster_named
from cilia.cli.commands.kubernetes.diagnosis import describe_unready
from cilia.cli.commands.kubernetes.objects import Items, Node, without_condition, without_taint
from cilia.cli.commands.kubernetes.pods import ALL_COMPONENTS, Pod, find_pods
from cilia.cli.commands.kubernetes.programs import Deadline, ProgramFailed, Programs, programs_for
from cilia.cli.commands.kubernetes.release import DNS_DAEMONSET, HOW_TO_REMOVE, RELEASE, Values, own_values, put_release
from cilia.cli.commands.kubernetes.servers import ISSUED_OBJECTS
from cilia.cli.commands.output import inform, warn
from cilia.runtime.errors import Failure
from cilia.runtime.text.lists import join_few

GATEWAY_FEATURES: Final = ("gatewayAPI", "ingressController")
GATEWAY_NAMESPACE: Final = "--selector=app.kubernetes.io/name=cilia,app.kubernetes.io/component=gateways"
MAX_ATTEMPTS: Final = 5
FORCED_SECONDS: Final = 30.0
"""How long ``--force`` waits for pods to end. Those of an unreachable node never do."""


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
    """Clean up the nodes, and delete the Helm release and the objects that Cilia created."""
    programs = programs_for(cluster_named(arguments))
    values = own_values(programs, HOW_TO_REMOVE)
    if not arguments.yes:
        inform("All pods in the cluster will lose their network.")
        if not sys.stdin.isatty() or input("Remove Cilia? ") != "yes":
            raise NotConfirmed
    is_clean = values is not None and _clean_nodes(programs, values, arguments)
    if values is not None:
        programs.helm("uninstall", RELEASE)
    has_stopped = _wait_for_pods(programs, arguments)
    programs.kubectl("delete", "secrets,configmaps,leases", ISSUED_OBJECTS)
    _release_nodes(programs)
    if values is None:
        inform(
            f"namespace {programs.namespace} has no installation, so this command cleaned no node; it deleted any "
            "remaining Secrets of Cilia, and its marks on Node objects"
        )
    elif is_clean and has_stopped:
        inform("Cilia was removed; its CRDs and custom resources were kept")
    else:
        inform("the Helm release was deleted, but Cilia's programs and data may remain on the skipped nodes")


def _stop_gateways(programs: Programs, values: Values, arguments: argparse.Namespace) -> None:
    """Delete the gateways' namespace, because its pods cannot end once the CNI plugin is gone."""
    if values.get("cleanup") or not any((values.get(name) or {}).get("enabled") for name in GATEWAY_FEATURES):
        return
    inform("waiting for the gateways to stop")
    try:
        programs.kubectl("delete", "namespace", GATEWAY_NAMESPACE, f"--timeout={max(1, arguments.timeout):.0f}s")
    except ProgramFailed as error:
        warn(f"failed to delete the gateways' namespace; delete it before the next installation: {error}")


def _clean_nodes(programs: Programs, values: Values, arguments: argparse.Namespace) -> bool:
    """Run the cleanup pods. Return False if ``--force`` has skipped a node."""
    _stop_gateways(programs, values, arguments)
    put_release(programs, {**values, "cleanup": True})
    programs.kubectl("delete", DNS_DAEMONSET, "--ignore-not-found")  # an interrupted move of 0.4 keeps it
    inform("waiting for the nodes to be cleaned up")
    try:
        programs.kubectl("rollout", "status", "daemonset/cilia-cleanup", f"--timeout={max(1, arguments.timeout):.0f}s")
    except ProgramFailed as error:
        for line in describe_unready(programs.with_timeout(), find_pods(programs, "cleanup")):
            warn(line)
        if not arguments.force:
            raise NodesNotClean(programs.namespace) from error
        return False
    return True


def _wait_for_pods(programs: Programs, arguments: argparse.Namespace) -> bool:
    """Wait until the pods have ended, because a running issuer would create the Secrets again.

    Return False if ``--force`` has skipped a pod.
    """
    for _ in Deadline(min(arguments.timeout, FORCED_SECONDS) if arguments.force else arguments.timeout).attempts():
        if not (pods := programs.get(Items[Pod], "pods", ALL_COMPONENTS).items):
            return True
    warn(f"Cilia still has pods on {join_few(sorted({pod.spec.node_name or 'no node' for pod in pods}))}")
    if not arguments.force:
        raise NodesNotClean(programs.namespace)
    return False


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
