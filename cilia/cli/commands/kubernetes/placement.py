"""Chooses the nodes that may run the control plane, and refuses a pinned installation."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from cilia.cli.commands.kubernetes.objects import Node
from cilia.cli.commands.kubernetes.workloads import Workload
from cilia.cli.commands.output import warn
from cilia.runtime.errors import BadInput, Failure, Unknown

AUTOMATIC: Final = "auto"


class StillPinned(Failure):
    """The installation has the pinned control plane of release 0.4, which the chart cannot run."""

    def __init__(self) -> None:
        super().__init__(
            "nothing was changed, because this installation's control plane is pinned to nodes, which this release "
            "does not support; first run 'cilia upgrade --control-plane auto' with the command of release 0.4"
        )


def refuse_pinned(workloads: Sequence[Workload]) -> None:
    """Raise :class:`StillPinned` if etcd runs in a DaemonSet, which an upgrade would delete."""
    if any(each.component == "etcd" for each in workloads):
        raise StillPinned


def choose_nodes(nodes: Sequence[Node], names: str) -> list[Node]:
    """Return the nodes that ``--control-plane`` names, separated by commas.

    ``auto`` names none, unless a node has that name.

    Raises:
        BadInput, Unknown: A name is empty or unknown, or its node has no IPv4 address.
    """
    named, by_name = dict.fromkeys(names.split(",")), {node.metadata.name: node for node in nodes}
    if not all(named):
        raise BadInput(f"--control-plane {names!r}", "expected node names, separated by commas")
    if names == AUTOMATIC:
        if AUTOMATIC not in by_name:
            return []
        warn(f"{AUTOMATIC!r} means the node of that name; to allow all nodes, remove the Helm value 'affinity'")
    for name in named:
        if name not in by_name:
            raise Unknown("node", name, by_name)
    chosen = [by_name[name] for name in named]
    require_ipv4(chosen)
    return chosen


def require_ipv4(nodes: Sequence[Node]) -> None:
    """Refuse nodes whose first InternalIP is an IPv6 address, because servers listen on ``hostIP``.

    Raises:
        BadInput: There is such a node. A new node may have no address yet, and is accepted.
    """
    for node in nodes:
        found = next((each.address for each in node.status.addresses if each.type == "InternalIP"), "")
        if ":" in found:
            reason = f"its first InternalIP is {found!r}; Cilia needs an IPv4 address"
            raise BadInput(f"node {node.metadata.name}", reason)


def restrict_affinity(affinity: Mapping[str, Any], nodes: Sequence[Node]) -> dict[str, Any]:
    """Return an affinity that keeps the control plane on some nodes. No nodes lifts such a list."""
    of_nodes, key = dict(affinity.get("nodeAffinity") or {}), "requiredDuringSchedulingIgnoredDuringExecution"
    names = (node.metadata.name for node in nodes)
    if terms := [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [name]}]} for name in names]:
        of_nodes[key] = {"nodeSelectorTerms": terms}
    elif not any("matchExpressions" in term for term in of_nodes.get(key, {}).get("nodeSelectorTerms", ())):
        of_nodes.pop(key, None)
    return {name: value for name, value in {**affinity, "nodeAffinity": of_nodes}.items() if value}
