"""Finds the workload that a pod belongs to, such as a Deployment, by Cilium's rules. No I/O.

The owner of a pod's ReplicaSet or Job is inferred from naming conventions, so ReplicaSets and Jobs
need not be watched.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final

from cilia.contracts.names import is_owner
from services.kubernetes.api.objects import Part

_SCHEDULED_JOB: Final = re.compile(r"(.+)-[0-9]{8,10}")
"""A CronJob appends the scheduled time to the names of its Jobs."""


class OwnerReference(Part, frozen=True):
    """An item of ``metadata.ownerReferences``."""

    kind: str = ""
    name: str = ""
    controller: bool | None = None


def owner_of(pod: str, references: Iterable[OwnerReference], labels: Mapping[str, str]) -> str:
    """Return ``Kind/name`` of a pod's workload. A bare or static pod is its own workload.

    Kubernetes accepts any text in a reference. A pod with an invalid one counts as bare, so that it
    still gets a network.
    """
    controllers = (_workload(each, labels) for each in references if each.controller and each.kind != "Node")
    return next(filter(is_owner, (*controllers, f"Pod/{pod}")), "")


def _workload(controller: OwnerReference, labels: Mapping[str, str]) -> str:
    kind, name = controller.kind, controller.name
    if kind == "ReplicaSet" and name.endswith(suffix := f"-{labels.get('pod-template-hash', '')}"):
        return f"Deployment/{name.removesuffix(suffix)}"
    if kind == "ReplicationController" and (config := labels.get("deploymentconfig")):
        return f"DeploymentConfig/{config}"
    if kind == "Job" and (scheduled := _SCHEDULED_JOB.fullmatch(name)):
        return f"CronJob/{scheduled[1]}"
    return f"{kind}/{name}"
