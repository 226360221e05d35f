"""Parses ``--control-plane``, and checks that a pinned etcd keeps its quorum."""

from collections.abc import Mapping, Sequence
from typing import Final

from cilia.cli.commands.kubernetes.objects import Items, Node, choose_control_plane
from cilia.cli.commands.kubernetes.pods import ready_pods
from cilia.cli.commands.kubernetes.programs import Programs
from cilia.cli.commands.output import warn
from cilia.runtime.errors import BadInput

ControlPlane = Sequence[Mapping[str, str]]
"""The chart's value ``controlPlane``: the name and address of each node. Empty if automatic."""
AUTOMATIC: Final = "auto"


def read_control_plane(programs: Programs, names: str) -> ControlPlane:
    """Return the chart's value for node names that are separated by commas.

    ``auto`` selects automatic placement, unless a node has that name.

    Raises:
        BadInput, Unknown: A name is empty or unknown.
    """
    if not all(names.split(",")):
        raise BadInput(f"--control-plane {names!r}", "expected node names, separated by commas")
    nodes = programs.get(Items[Node], "nodes").items
    if names == AUTOMATIC:
        if all(node.metadata.name != AUTOMATIC for node in nodes):
            return []
        warn(f"{AUTOMATIC!r} means the node of that name; for automatic placement, use --set-json 'controlPlane=[]'")
    return choose_control_plane(nodes, names.split(","))


def etcd_members(nodes: ControlPlane) -> ControlPlane:
    """Return the nodes that run etcd, by the rule of the chart's ``cilia.members``."""
    return nodes[: 3 if len(nodes) >= 3 else 1]


def require_quorum(programs: Programs, old: ControlPlane, new: ControlPlane) -> None:
    """Refuse to stop an etcd member that the quorum depends on.

    Raises:
        BadInput: The ready members that stay are not a majority.
    """
    before, ready = etcd_members(old), {pod.spec.node_name for pod in ready_pods(programs, "etcd")}
    staying = ready & {node["name"] for node in before if node in etcd_members(new)}
    if staying != ready and 2 * len(staying) <= len(before):
        raise BadInput(
            f"--control-plane {','.join(node['name'] for node in new)}",
            f"etcd would lose its quorum without {', '.join(sorted(ready - staying))}; replace one of three members "
            "at a time, or use 'cilia backup' and 'cilia restore --control-plane'",
        )
