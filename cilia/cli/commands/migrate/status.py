"""``cilia migrate status``: shows which nodes have moved from Cilium, and the next step."""

import argparse
from typing import Final

import msgspec

from cilia.cli.commands.arguments import Parsers, add_output, command
from cilia.cli.commands.kubernetes.choice import cluster_named
from cilia.cli.commands.kubernetes.programs import Programs, programs_for
from cilia.cli.commands.kubernetes.release import RELEASE, installed_values
from cilia.cli.commands.migrate.cluster import AGENT_SELECTOR, SOURCE, list_objects
from cilia.cli.commands.migrate.nodes import LINUX_SELECTOR, find_blocks
from cilia.contracts.migration import MigrationProgress
from cilia.manifests.documents import Document, Field
from cilia.migration.progress import MixedCluster, describe_progress

_COLUMNS: Final = ("node", "network", "agent", "pods")


def add_subcommand(subcommands: Parsers) -> None:
    """Add the subcommand."""
    summary = "show which nodes have moved from Cilium, and the next step"
    parser = command(subcommands, "status", show_progress, summary, "  cilia migrate\n  cilia migrate status -o json\n")
    add_output(parser, MigrationProgress)


def show_progress(arguments: argparse.Namespace) -> int:
    """Print the nodes, the obstacles and the next step; return 1 if there is an obstacle."""
    progress = describe_progress(read_mixed_cluster(programs_for(cluster_named(arguments))))
    rows = ((each.name, each.network, "ready" if each.is_ready else "not ready", each.pods) for each in progress.nodes)
    arguments.output.listing(progress, _COLUMNS, rows, empty="the cluster has no Linux node")
    if not arguments.output.is_data:
        print()
        for obstacle in progress.obstacles:
            print(f"obstacle: {obstacle}")
        print(f"next: {progress.next_step}")
    return int(bool(progress.obstacles))


def read_mixed_cluster(programs: Programs, *pod_options: str) -> MixedCluster:
    """Read the nodes and both installations, and the pods that ``pod_options`` select."""
    values = None
    if installed_values(programs) is not None:
        text = programs.helm("get", "values", RELEASE, "--all", "--output=json")
        values = Field(Document(SOURCE), "", msgspec.json.decode(text))
    configs = list_objects(programs, "configmaps", "--field-selector=metadata.name=cilium-config")
    return MixedCluster(
        nodes=list_objects(programs, "nodes", LINUX_SELECTOR),
        pods=list_objects(programs, "pods", *pod_options),
        blocks=find_blocks(programs),
        config=next(iter(configs), None),
        daemon_set=next(iter(list_objects(programs, "daemonsets", AGENT_SELECTOR)), None),
        values=values,
        namespace=programs.namespace,
    )
