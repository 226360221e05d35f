"""``cilia upgrade``: upgrades the Helm release to this version's chart, and keeps its values."""

import argparse
from collections.abc import Sequence

from cilia.cli.commands.arguments import Parsers, leaf_command
from cilia.cli.commands.kubernetes.choice import cluster_named
from cilia.cli.commands.kubernetes.objects import Items, Node
from cilia.cli.commands.kubernetes.placement import StillPinned, choose_nodes, refuse_pinned, restrict_affinity
from cilia.cli.commands.kubernetes.programs import programs_for
from cilia.cli.commands.kubernetes.release import (
    NotInstalled,
    Values,
    add_options,
    own_values,
    preview_values,
    roll_out,
    value_options,
)
from cilia.cli.commands.kubernetes.workloads import Workload, find_workloads
from cilia.runtime.errors import Failure


def add_parser(nouns: Parsers) -> None:
    """Add the command."""
    examples = "  cilia upgrade --wait\n  cilia upgrade --set services.hubble.enabled=true\n"
    parser = leaf_command(nouns, "upgrade", upgrade, f"{examples}  cilia upgrade --control-plane auto\n")
    parser.add_argument(
        "--control-plane",
        metavar="NODE,...",
        help="complete list of the nodes that may run Cilia's control plane, or 'auto' for all nodes "
        "(default: unchanged)",
    )
    add_options(parser)


def upgrade(arguments: argparse.Namespace) -> None:
    """Upgrade the release. Values that the user has not set get the new chart's defaults."""
    programs = programs_for(cluster_named(arguments))
    old = own_values(programs)
    if old is None:
        raise NotInstalled(programs.namespace)
    # The stored values may be those of a failed upgrade, so the workloads have the last word.
    workloads = find_workloads(programs)
    refuse_pinned(workloads)
    values = {**old, "cleanup": False}
    if values.pop("controlPlane", None) and all(each.component != "server" for each in workloads):
        raise StillPinned
    if arguments.control_plane is not None:
        nodes = choose_nodes(programs.get(Items[Node], "nodes").items, arguments.control_plane)
        values["affinity"] = restrict_affinity(values.get("affinity") or {}, nodes)
    _require_same_name(workloads, old, preview_values(programs, values, *value_options(arguments)))
    roll_out(programs, values, arguments)


def _require_same_name(workloads: Sequence[Workload], old: Values, new: Values) -> None:
    before, after = (values.get("cluster") or "local" for values in (old, new))
    for each in workloads:
        before = each.metadata.annotations.get("cilia.io/cluster", before)
    if before != after:
        raise Failure(
            f"cluster: cannot rename the cluster to {after!r} after the installation; keep the name {before!r}"
        )
