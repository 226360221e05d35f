"""Builds the records about Kubernetes pods that agents receive (table ``workloads``). No I/O.

It also finds the records that must be rebuilt when a Kubernetes object changes.
"""

import logging
import sys
from collections.abc import Iterable, Mapping
from itertools import chain

from msgspec.structs import replace

from cilia.contracts.gateway_labels import is_gateway_id
from cilia.contracts.workloads import DELEGATION_ANNOTATION, Workload, WorkloadKey
from services.kubernetes.workloads.pods import Namespace, Pod

log = logging.getLogger(__name__)


class Rows:
    """The table rows, derived from live views of pods and namespaces.

    A pod has no row until its namespace is known, because the row needs the namespace's labels.
    A gateway's replica needs those of its Gateway's namespace too.

    Args:
        replica_namespace: The only namespace whose pods can be replicas; empty if there is none.
    """

    def __init__(
        self, pods: Mapping[str, Pod], namespaces: Mapping[str, Namespace], replica_namespace: str = ""
    ) -> None:
        self._replica_namespace = replica_namespace
        self._pods = pods
        self._namespaces = namespaces
        self.by_node: dict[str, dict[WorkloadKey, Workload]] = {}
        self._members: dict[str, dict[str, WorkloadKey]] = {}
        """Namespace -> name -> key of each pod that :meth:`update_pod` has seen."""
        self._replicas: dict[str, str] = {}
        """Key of each replica's pod -> its Gateway's namespace."""

    def pods_of(self, namespace: str) -> Iterable[str]:
        """Return the keys of the pods that a change of a namespace concerns."""
        replicas = [pod for pod, served in self._replicas.items() if served == namespace]
        return chain(replicas, (f"{namespace}/{name}" for name in list(self._members.get(namespace, ()))))

    def update_pod(self, pod: str) -> dict[WorkloadKey, Workload | None]:
        """Update a pod's row, and return the changed rows. A deleted row maps to None."""
        namespace, _, name = pod.partition("/")
        members, found = self._members.setdefault(namespace, {}), self._pods.get(pod)
        self._replicas.pop(pod, None)
        previous = members.pop(name, None)
        rows: dict[WorkloadKey, Workload | None] = {} if previous is None else {previous: None}
        if found is not None:
            key = members[name] = WorkloadKey(found.node, sys.intern(namespace), name)
            row = rows[key] = _row_of(found, self._namespaces.get(namespace))
            if row and found.asks_to_route and not row.is_router:
                log.warning(
                    "pod %s keeps source address verification, because its namespace lacks the annotation %s=true",
                    pod,
                    DELEGATION_ANNOTATION,
                )
            if namespace == self._replica_namespace and is_gateway_id(found.claimed_gateway):
                served = self._replicas[pod] = found.claimed_gateway.partition("/")[0]
                rows[key] = _as_replica(rows[key], found.claimed_gateway, self._namespaces.get(served))
        elif not members:
            del self._members[namespace]
        return {key: row for key, row in rows.items() if self._put(key, row)}

    def _put(self, key: WorkloadKey, row: Workload | None) -> bool:
        shard = self.by_node.setdefault(key.node, {})
        before = shard.pop(key, None)
        if row is not None:
            shard[key] = row
        elif not shard:
            del self.by_node[key.node]
        return before != row


def _as_replica(row: Workload | None, gateway: str, namespace: Namespace | None) -> Workload | None:
    if row is None or namespace is None:
        return None
    return replace(row, gateway=gateway, gateway_namespace_labels=namespace.labels)


def _row_of(pod: Pod, namespace: Namespace | None) -> Workload | None:
    if namespace is None:
        return None
    pools = pod.pools.over(namespace.pools)
    return Workload(
        pod.sandbox_uid,
        pod.labels,
        namespace.labels,
        pod.service_account,
        pod.named_ports,
        pools,
        pod.is_ready,
        pod.owner,
        host_addresses=pod.host_addresses,
        is_router=pod.asks_to_route and namespace.allows_routers,
        probe_ports=pod.probe_ports,
    )
