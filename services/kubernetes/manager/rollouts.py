"""Resumes the rollouts that Kubernetes stalls after the manager has scaled a Deployment down.

If a Deployment shrinks during a rollout, its only active ReplicaSet can already have the new size,
but still name the old size in an annotation. Kubernetes then believes forever that it is scaling,
and rolls out no further change. Kubernetes 1.34 has this bug.
"""

import logging
from collections.abc import Iterable
from typing import Final

from services.kubernetes.api.client import Request
from services.kubernetes.api.objects import Part
from services.kubernetes.manager.context import Context, Inventory
from services.kubernetes.manager.objects import COMPONENT_LABEL, MERGE_PATCH, REPLICA_SETS, Deployment, ReplicaSet

log = logging.getLogger(__name__)

DESIRED_REPLICAS: Final = "deployment.kubernetes.io/desired-replicas"


def find_stalled(deployment: Deployment, replica_sets: Iterable[ReplicaSet]) -> ReplicaSet | None:
    """Return the ReplicaSet whose annotation stalls a Deployment that the manager scales."""
    component, replicas = deployment.metadata.labels.get(COMPONENT_LABEL), deployment.spec.replicas
    own = (each for each in replica_sets if each.metadata.labels.get(COMPONENT_LABEL) == component)
    active = [each for each in own if each.spec.replicas]
    if not deployment.max_replicas or [each.spec.replicas for each in active] != [replicas]:
        return None
    return None if active[0].metadata.annotations.get(DESIRED_REPLICAS) in (None, str(replicas)) else active[0]


async def resume_rollouts(context: Context, inventory: Inventory) -> None:
    """Make one pass."""
    for deployment in list(inventory.deployments.objects.values()):
        if stalled := find_stalled(deployment, inventory.replica_sets.objects.values()):
            path = REPLICA_SETS.path(context.key(stalled.metadata.name))
            body = {"metadata": {"annotations": {DESIRED_REPLICAS: str(deployment.spec.replicas)}}}
            await context.client.call(Request("PATCH", path, body=body, content_type=MERGE_PATCH), Part)
            log.info("corrected the annotation %s of the ReplicaSet %s", DESIRED_REPLICAS, stalled.metadata.name)
