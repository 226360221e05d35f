"""Checks a change between pinned and automatic placement, and adapts the Helm values to it."""

import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from cilia.cli.commands.kubernetes.members import ControlPlane, etcd_members
from cilia.cli.commands.kubernetes.objects import Items, Node
from cilia.cli.commands.kubernetes.pods import ready_pods
from cilia.cli.commands.kubernetes.programs import Programs
from cilia.cli.commands.kubernetes.release import Values, find_api_servers
from cilia.cli.commands.kubernetes.rollout import explain_unfinished, find_unfinished, is_awaited
from cilia.cli.commands.kubernetes.servers import SERVER_DEPLOYMENT
from cilia.cli.commands.output import inform
from cilia.runtime.errors import BadInput, Failure

EXEMPT_API_PORT: Final = 6443
"""The chart always exempts this port from node-to-node encryption."""
HAS_MANAGER: Final = "import importlib.util as util; print(bool(util.find_spec('services.kubernetes.manager')))"


class CannotMove(Failure):
    """The installation is not in a state from which it can move to automatic placement."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"cannot move to automatic placement, so nothing was changed: {reason}")


class CannotPin(BadInput):
    """An upgrade cannot pin the control plane, because the named nodes may not have etcd's data."""

    def __init__(self, nodes: ControlPlane) -> None:
        names = ",".join(node["name"] for node in nodes)
        super().__init__(
            f"controlPlane {names}",
            "this installation uses automatic placement, and an upgrade cannot pin it; "
            f"use 'cilia backup' and 'cilia restore FILE --control-plane {names}'",
        )


def automatic_values(programs: Programs, values: Values) -> Values:
    """Return the values without the API servers' addresses that ``cilia install`` has filled in.

    The pods then use the same address as their node's kubelet.
    """
    urls, given = find_api_servers(programs), values.get("apiServers")
    if given and not (given[-1:] == urls[-1:] and all(re.match(r"https://([\d.]+:|\[)", url) for url in given)):
        return values  # the user's choice
    result = {key: value for key, value in values.items() if key != "apiServers"}
    # A node without a key must reach an API server on another node, whose port the chart lacks.
    nodes = {each.address for node in programs.get(Items[Node], "nodes").items for each in node.status.addresses}
    if ports := {url.port for url in map(urlsplit, urls) if url.port and url.hostname in nodes} - {EXEMPT_API_PORT}:
        encryption = values.get("encryption") or {}
        result["encryption"] = {**encryption, "exemptPorts": sorted({*(encryption.get("exemptPorts") or ()), *ports})}
    return result


def restricted_values(values: Values, nodes: ControlPlane) -> Values:
    """Return the values that keep automatic placement on some nodes. No nodes lifts such a list."""
    affinity, key = values.get("affinity") or {}, "requiredDuringSchedulingIgnoredDuringExecution"
    of_nodes = dict(affinity.get("nodeAffinity") or {})
    terms = [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [each["name"]]}]} for each in nodes]
    if terms:
        of_nodes[key] = {"nodeSelectorTerms": terms}
    elif not any("matchExpressions" in term for term in of_nodes.get(key, {}).get("nodeSelectorTerms", ())):
        of_nodes.pop(key, None)
    changed = {name: value for name, value in {**affinity, "nodeAffinity": of_nodes}.items() if value}
    return {"controlPlane": [], "affinity": changed}


def pinned_values(programs: Programs, values: Values, nodes: ControlPlane) -> Values:
    """Return the values for named nodes, with the ``apiServers`` that older releases require."""
    dropped = [key for key in ("affinity", "history", "nodeSelector") if values.get(key)]
    if dropped:
        inform(f"removing the Helm values that need automatic placement: {', '.join(dropped)}")
    kept = {key: value for key, value in values.items() if key not in dropped}
    return {**kept, "controlPlane": nodes, "apiServers": values.get("apiServers") or find_api_servers(programs)}


def require_movable(programs: Programs, pinned: ControlPlane, objects: Mapping[str, Any]) -> None:
    """Check that the server pods can take over from the pinned etcd members.

    Args:
        objects: The release's objects after the upgrade.

    Raises:
        CannotMove: A pod is not ready, a member's node takes no server pod, or the image is old.
    """
    if unfinished := find_unfinished(programs, is_awaited):
        raise CannotMove(f"all of Cilia's pods must be ready first:{explain_unfinished(programs, unfinished)}")
    server = objects[SERVER_DEPLOYMENT]["spec"]["template"]["spec"]
    nodes = {node.metadata.name: node for node in programs.get(Items[Node], "nodes").items}
    for name in (member["name"] for member in etcd_members(pinned)):
        if obstacle := _find_obstacle(nodes.get(name), server):
            raise CannotMove(f"node {name} has etcd's data, so a server pod must start there, but {obstacle}")
    _require_manager(programs, next(each["image"] for each in server["containers"] if each["name"] == "manager"))


def _find_obstacle(node: Node | None, server: Mapping[str, Any]) -> str:
    """Return why the scheduler would not use a node. The pinned etcd pods tolerate all taints."""
    if node is None:
        return "the node does not exist; replace it with 'cilia upgrade --control-plane NODE,...'"
    if node.spec.unschedulable:
        return "the node is cordoned"
    for key, value in server.get("nodeSelector", {}).items():
        if node.metadata.labels.get(key) != value:
            return f"the node lacks the label {key}={value}; set the node selector after the move"
    for taint in node.spec.taints:
        if taint.effect != "PreferNoSchedule" and not any(
            each.get("key", "") in ("", taint.key)
            and each.get("effect", "") in ("", taint.effect)
            and (each.get("operator") == "Exists" or each.get("value", "") == taint.value)
            for each in server.get("tolerations") or ()
        ):
            return f"the node has the taint {taint.key}; add it to the value 'tolerations'"
    return ""


def _require_manager(programs: Programs, image: str) -> None:
    """Refuse to keep the image of a release that has only pinned placement."""
    for pod in ready_pods(programs, "nats")[:1]:
        words = ("exec", pod.metadata.name, "--container=issuer", "--", "python3", "-c", HAS_MANAGER)
        if any(each.image == image for each in pod.spec.containers) and programs.kubectl(*words).strip() == "False":
            raise CannotMove(f"the image {image} is of an older release; set the values 'images.*' to this release")
