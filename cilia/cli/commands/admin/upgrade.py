"""``cilia upgrade``: upgrades the Helm release to this version's chart, and keeps its values."""

import argparse
from collections.abc import Sequence

from cilia.cli.commands.arguments import Parsers, leaf_command
from cilia.cli.commands.kubernetes.choice import cluster_named
from cilia.cli.commands.kubernetes.members import read_control_plane, require_quorum
from cilia.cli.commands.kubernetes.ownership import own_values
from cilia.cli.commands.kubernetes.placement import CannotPin, automatic_values, require_movable, restricted_values
from cilia.cli.commands.kubernetes.programs import programs_for
from cilia.cli.commands.kubernetes.release import (
    NotInstalled,
    Values,
    add_options,
    keep_during_move,
    preview_release,
    roll_out,
    value_options,
)
from cilia.cli.commands.kubernetes.workloads import Workload, find_workloads, is_automatic
from cilia.cli.commands.output import inform
from cilia.runtime.errors import BadInput, Failure


def add_parser(nouns: Parsers) -> None:
    """Add the command."""
    examples = "  cilia upgrade --wait\n  cilia upgrade --set services.hubble.enabled=true\n"
    parser = leaf_command(nouns, "upgrade", upgrade, f"{examples}  cilia upgrade --control-plane auto\n")
    parser.add_argument(
        "--control-plane",
        metavar="NODE,...",
        help="complete list of the nodes that may run Cilia's control plane, or 'auto' for automatic placement on "
        "any node; a pinned control plane must keep a majority of its nodes (default: unchanged)",
    )
    add_options(parser)


def upgrade(arguments: argparse.Namespace) -> None:
    """Upgrade the release. Values that the user has not set get the new chart's defaults."""
    programs = programs_for(cluster_named(arguments))
    old = own_values(programs)
    if old is None:
        raise NotInstalled(programs.namespace)
    values = {**old, "cleanup": False}
    # The stored values may be those of a failed upgrade, so the workloads have the last word.
    workloads = find_workloads(programs)
    if arguments.control_plane is not None:
        nodes = read_control_plane(programs, arguments.control_plane)
        values |= restricted_values(values, nodes) if is_automatic(workloads) else {"controlPlane": nodes}
    new, objects = preview_release(programs, values, *value_options(arguments))
    _require_same_name(workloads, old, new)
    before, after = None if is_automatic(workloads) else old.get("controlPlane"), new.get("controlPlane")
    if after and arguments.control_plane and not values["controlPlane"]:
        raise BadInput(
            f"--control-plane {arguments.control_plane}", "the given Helm values set controlPlane; remove it"
        )
    if after and not before and all(each.component != "etcd" for each in workloads):
        raise CannotPin(after)
    if before and not after:
        require_movable(programs, before, objects)
        values = dict(automatic_values(programs, values))
        inform("moving to automatic placement; if this is interrupted, continue with 'cilia upgrade --wait'")
        if arguments.dry_run == "none":
            keep_during_move(programs, objects)
        arguments.wait = True  # until an agent is replaced, it knows only the pinned nodes
    elif before and after and arguments.control_plane:
        require_quorum(programs, before, after)
    roll_out(programs, values, arguments)


def _require_same_name(workloads: Sequence[Workload], old: Values, new: Values) -> None:
    before, after = (values.get("cluster") or "local" for values in (old, new))
    for each in workloads:
        before = each.metadata.annotations.get("cilia.io/cluster", before)
    if before != after:
        raise Failure(
            f"cluster: cannot rename the cluster to {after!r} after the installation; keep the name {before!r}"
        )
