"""The chart, as real helm renders it."""

import json
import re
from collections.abc import Iterator
from typing import Any

import yaml

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from cilia.cli.commands.kubernetes.release import chart
from laboratory.kubernetes.clients import Clients

Json = dict[str, Any]


def values(**more: object) -> Json:
    """Return values with an API server, and with a Deployment for each component."""
    return {"apiServers": ["https://192.0.2.1:6443"], "singleProcess": {"enabled": False}, **more}


def usual_values(**more: object) -> Json:
    """Return values with an API server, and with the default of one control-plane process."""
    return {"apiServers": ["https://192.0.2.1:6443"], **more}


def helm(clients: Clients, given: Json, *words: str) -> str:
    """Run a command of helm on the chart."""
    return clients.run("helm", *words, chart(), f"--namespace={NAMESPACE}", "--values=-", text=json.dumps(given))


def render(clients: Clients, given: Json, *options: str) -> dict[str, Json]:
    """Return the objects by ``Kind/name``."""
    objects = filter(None, yaml.load_all(helm(clients, given, "template", *options, "cilia"), yaml.CSafeLoader))
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in objects}


def containers(objects: dict[str, Json]) -> Iterator[tuple[str, Json, Json]]:
    """Yield ``component/name`` of each container, its pod's spec and its own."""
    for each in objects.values():
        if pod := each.get("spec", {}).get("template", {}).get("spec"):
            for container in (*pod.get("initContainers", ()), *pod["containers"]):
                yield f"{each['metadata']['name'].removeprefix('cilia-')}/{container['name']}", pod, container


def expand(text: str, variables: dict[str, str]) -> str:
    """Replace ``$(NAME)`` and ``$$``, as a kubelet does."""
    known = {"$$": "$"} | {f"$({name})": value for name, value in variables.items()}
    return re.sub(r"\$\$|\$\([^)]*\)", lambda found: known.get(found[0], found[0]), text)


def environment(container: Json, node: str, address: str) -> dict[str, str]:
    """Return a container's environment on a node."""
    fields = {"metadata.name": "pod", "spec.nodeName": node, "status.hostIP": address, "status.hostIPs": address}
    found: dict[str, str] = {}
    for each in container.get("env", ()):
        source = each.get("valueFrom")
        found[each["name"]] = fields[source["fieldRef"]["fieldPath"]] if source else expand(each["value"], found)
    return found
