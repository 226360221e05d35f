"""Fits the replicas of Cilia's Deployments to the nodes, and moves them off unreachable nodes.

A node has room for one replica of each, because they use its ports. A surplus replica would stay
Pending, fail ``helm --wait``, and make an autoscaler add nodes.
"""

import logging
from collections.abc import Iterable
from itertools import islice
from typing import Final

from services.kubernetes.api.client import Request
from services.kubernetes.api.objects import Part
from services.kubernetes.api.resources import DEPLOYMENTS
from services.kubernetes.api.scheduling import Node
from services.kubernetes.manager.context import Context, Inventory
from services.kubernetes.manager.objects import (
    COMPONENT_LABEL,
    MERGE_PATCH,
    REPLICA_SETS,
    Deployment,
    Pod,
    ReplicaSet,
)

log = logging.getLogger(__name__)

DESIRED_REPLICAS: Final = "deployment.kubernetes.io/desired-replicas"


def wanted_replicas(deployment: Deployment, nodes: Iterable[Node], pods: Iterable[Pod]) -> int:
    """Return the number of replicas that can run. A cordoned node keeps the one that it has."""
    component, spec = deployment.metadata.labels.get(COMPONENT_LABEL), deployment.spec.template.spec
    own = (each for each in pods if each.component == component and each.is_staying)
    # A pod of an older template may be on a node that the current template does not select.
    used = {
        each.spec.node_name
        for each in own
        if (each.spec.node_selector, each.spec.affinity) == (spec.node_selector, spec.affinity)
    }
    usable = (each for each in nodes if not each.is_unreachable and (each.metadata.name in used or spec.fits(each)))
    return max(1, len(list(islice(usable, deployment.max_replicas))))


async def scale_deployments(context: Context, inventory: Inventory) -> None:
    """Make one pass. It changes nothing while Kubernetes is wrong about this manager's own node."""
    own = context.pod(context.config.replica)
    if inventory.nodes.problem or not (own and inventory.is_reachable(own.spec.node_name)):
        return
    pods = list(context.pods.objects.values())
    for key, deployment in list(inventory.deployments.objects.items()):
        if not (deployment.max_replicas and deployment.spec.replicas):  # only an admin scales to 0
            continue
        replicas = wanted_replicas(deployment, inventory.nodes.objects.values(), pods)
        if replicas != deployment.spec.replicas:
            path, body = DEPLOYMENTS.path(key, "scale"), {"spec": {"replicas": replicas}}
            await context.client.call(Request("PATCH", path, body=body, content_type=MERGE_PATCH), Part)
            log.info("scaled %s to %d replicas", deployment.metadata.name, replicas)
        # Kubernetes evicts from one node in ten seconds, and from none if most nodes are down.
        for pod in pods:
            is_own = pod.component == deployment.metadata.labels.get(COMPONENT_LABEL)
            if is_own and pod.is_running and not inventory.is_reachable(pod.spec.node_name):
                await context.delete_pod(pod, f"its node {pod.spec.node_name} is unreachable or deleted")


def find_stalled(deployment: Deployment, replica_sets: Iterable[ReplicaSet]) -> ReplicaSet | None:
    """Return the ReplicaSet whose annotation stalls a Deployment that the manager scales."""
    component, replicas = deployment.metadata.labels.get(COMPONENT_LABEL), deployment.spec.replicas
    own = (each for each in replica_sets if each.metadata.labels.get(COMPONENT_LABEL) == component)
    active = [each for each in own if each.spec.replicas]
    if not deployment.max_replicas or [each.spec.replicas for each in active] != [replicas]:
        return None
    return None if active[0].metadata.annotations.get(DESIRED_REPLICAS) in (None, str(replicas)) else active[0]


async def resume_rollouts(context: Context, inventory: Inventory) -> None:
    """Resume the rollouts that Kubernetes stalls after the manager has scaled a Deployment down.

    If a Deployment shrinks during a rollout, its only active ReplicaSet can already have the new
    size, but still name the old size in an annotation. Kubernetes then believes forever that it is
    scaling, and rolls out no further change. Kubernetes 1.34 has this bug.
    """
    for deployment in list(inventory.deployments.objects.values()):
        if stalled := find_stalled(deployment, inventory.replica_sets.objects.values()):
            path = REPLICA_SETS.path(context.key(stalled.metadata.name))
            body = {"metadata": {"annotations": {DESIRED_REPLICAS: str(deployment.spec.replicas)}}}
            await context.client.call(Request("PATCH", path, body=body, content_type=MERGE_PATCH), Part)
            log.info("corrected the annotation %s of the ReplicaSet %s", DESIRED_REPLICAS, stalled.metadata.name)
