"""Extracts the fields of pods and namespaces that agents need. No I/O.

A pod is about 5 kB of JSON that changes with every container state. The extracted fields change
less often, for example when the pod's readiness or labels change. The pods of one workload share
one copy of their labels in memory.
"""

import logging
import re
import sys
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final, TypeVar

import msgspec
from msgspec import Raw, Struct

from cilia.contracts.gateways import GATEWAY_ANNOTATION
from cilia.contracts.ids import NamedPort, NodeName
from cilia.contracts.labels import is_platform_key
from cilia.contracts.names import is_owner, node_name
from cilia.contracts.pod_pools import ANNOTATIONS, NO_CHOICE, PoolChoice
from cilia.contracts.workloads import DELEGATION_ANNOTATION, ROUTER_ANNOTATION, Pairs
from services.kubernetes.annotations import warn_of_annotations
from services.kubernetes.api.objects import Part

log = logging.getLogger(__name__)

T = TypeVar("T")

TERMINAL_PHASES: Final = ("Succeeded", "Failed")
_TRUE: Final = ("true", "True", "TRUE", "t", "T", "1")
_FALSE: Final = ("false", "False", "FALSE", "f", "F", "0")
"""With ``_TRUE``, the texts that Go's ``ParseBool``, and so Cilium, accepts."""
_READ: Final = {
    "Pod": (*ANNOTATIONS, GATEWAY_ANNOTATION, ROUTER_ANNOTATION),
    "Namespace": (*ANNOTATIONS, GATEWAY_ANNOTATION, DELEGATION_ANNOTATION),
}
_SCHEDULED_JOB: Final = re.compile(r"(.+)-[0-9]{8,10}")
"""A CronJob appends the scheduled time to the names of its Jobs."""


# Finds the workload that a pod belongs to, such as a Deployment, by Cilium's rules.
#
# The owner of a pod's ReplicaSet or Job is inferred from naming conventions, so ReplicaSets and
# Jobs need not be watched.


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


class Pod(Struct, frozen=True, gc=False):
    """A pod that is bound to a node."""

    node: NodeName
    uid: str
    sandbox_uid: str
    """The pod's UID in the container runtime. For a static pod, it is not the mirror pod's UID."""
    labels: Pairs
    service_account: str
    named_ports: tuple[NamedPort, ...]
    pools: PoolChoice = NO_CHOICE
    is_ready: bool = False
    owner: str = ""
    claimed_gateway: str = ""
    """The gateway that its annotation names. Any user can set that annotation."""
    host_addresses: tuple[str, ...] = ()
    """The addresses of a pod with ``hostNetwork``; empty for other pods."""
    asks_to_route: bool = False
    """Its annotation turns off source address verification. Any user can set that annotation."""
    probe_ports: tuple[int, ...] = ()
    """The TCP ports to which the kubelet connects for probes and lifecycle hooks."""


class Namespace(Struct, frozen=True, gc=False):
    """The labels of a namespace, and the settings in its annotations."""

    labels: Pairs
    pools: PoolChoice = NO_CHOICE
    allows_routers: bool = False


class _Metadata(Part, frozen=True):
    name: str = ""
    uid: str = ""
    owner_references: tuple[OwnerReference, ...] | None = None
    labels: dict[str, str] | None = None
    annotations: dict[str, str] | None = None
    deletion_timestamp: str | None = None


class _Port(Part, frozen=True):
    container_port: int
    name: str = ""
    protocol: str = "TCP"


class _Target(Part, frozen=True):
    port: int | str = 0
    host: str = ""


class _Handler(Part, frozen=True):
    http_get: _Target | None = None
    tcp_socket: _Target | None = None
    grpc: _Target | None = None


class _Lifecycle(Part, frozen=True):
    post_start: _Handler | None = None
    pre_stop: _Handler | None = None


class _Container(Part, frozen=True):
    ports: tuple[_Port, ...] = ()
    restart_policy: str = ""
    startup_probe: _Handler | None = None
    liveness_probe: _Handler | None = None
    readiness_probe: _Handler | None = None
    lifecycle: _Lifecycle = _Lifecycle()


class _Spec(Part, frozen=True):
    node_name: str = ""
    host_network: bool = False
    service_account_name: str = ""
    containers: tuple[_Container, ...] = ()
    init_containers: tuple[_Container, ...] = ()


class _Condition(Part, frozen=True):
    type: str = ""
    status: str = ""


class _PodIp(Part, frozen=True):
    ip: str = ""


class _Status(Part, frozen=True):
    phase: str = ""
    pod_ips: tuple[_PodIp, ...] | None = msgspec.field(default=None, name="podIPs")
    conditions: tuple[_Condition, ...] | None = None


class _Object(Part, frozen=True):
    metadata: _Metadata
    spec: _Spec = _Spec()
    status: _Status = _Status()


class _Namespace(Part, frozen=True):
    metadata: _Metadata


_READY: Final = _Condition("Ready", "True")
_MIRROR: Final = "kubernetes.io/config.mirror"
_POD_DECODER: Final = msgspec.json.Decoder(_Object)
_NAMESPACE_DECODER: Final = msgspec.json.Decoder(_Namespace)


def read_pod(text: Raw) -> Pod | None:
    """Extract a pod's relevant fields. Return None for an unscheduled or ended pod.

    A pod with ``hostNetwork`` is also None until it has addresses.

    Labels with keys that are reserved for the platform are dropped, so that a pod cannot forge
    them.
    """
    found = _POD_DECODER.decode(text)
    metadata, spec = found.metadata, found.spec
    on_host = tuple(filter(None, (each.ip for each in found.status.pod_ips or ()))) if spec.host_network else ()
    if not spec.node_name or (spec.host_network and not on_host) or found.status.phase in TERMINAL_PHASES:
        return None
    labels = sorted(pair for pair in (metadata.labels or {}).items() if not is_platform_key(pair[0]))
    return Pod(
        node=NodeName(sys.intern(node_name(spec.node_name))),
        uid=metadata.uid,
        sandbox_uid=(metadata.annotations or {}).get(_MIRROR) or metadata.uid,
        labels=_intern(tuple(map(_intern, labels))),
        service_account=sys.intern(spec.service_account_name),
        named_ports=_intern(_named_ports(spec)),
        pools=_read_pools("Pod", metadata),
        is_ready=_READY in (found.status.conditions or ()) and not metadata.deletion_timestamp,
        owner=_intern(owner_of(metadata.name, metadata.owner_references or (), metadata.labels or {})),
        claimed_gateway=(metadata.annotations or {}).get(GATEWAY_ANNOTATION, ""),
        host_addresses=_intern(on_host),
        asks_to_route=not on_host and _read_switch("Pod", metadata, ROUTER_ANNOTATION),
        probe_ports=_intern(_probe_ports(spec)),
    )


def read_namespace(text: Raw) -> Namespace:
    """Extract a namespace's labels and settings."""
    metadata = _NAMESPACE_DECODER.decode(text).metadata
    allows_routers = _read_switch("Namespace", metadata, DELEGATION_ANNOTATION)
    return Namespace(tuple(sorted((metadata.labels or {}).items())), _read_pools("Namespace", metadata), allows_routers)


def _read_switch(kind: str, metadata: _Metadata, key: str) -> bool:
    """Read a boolean annotation. An invalid value counts as false."""
    value = (metadata.annotations or {}).get(key, "false")
    if value not in _TRUE + _FALSE:
        log.warning(
            "ignoring the annotation %s of %s %s: %r is neither true nor false", key, kind, metadata.name, value
        )
    return value in _TRUE


def _read_pools(kind: str, metadata: _Metadata) -> PoolChoice:
    """Read the annotations that choose address pools, and warn about Cilium's other annotations."""
    if not metadata.annotations:
        return NO_CHOICE
    warn_of_annotations(kind, (key for key in metadata.annotations if key not in _READ[kind]))
    return _intern(PoolChoice.read(metadata.annotations))


def _named_ports(spec: _Spec) -> tuple[NamedPort, ...]:
    """Return the named ports of containers and sidecars. As for a Service, the first of a name
    wins.
    """
    sidecars = (each for each in spec.init_containers if each.restart_policy == "Always")
    ports: dict[tuple[str, str], int] = {}
    for container in (*spec.containers, *sidecars):
        for port in container.ports:
            if port.name:
                ports.setdefault((port.name, port.protocol), port.container_port)
    return tuple(sorted((name, protocol, number) for (name, protocol), number in ports.items()))


def _probe_ports(spec: _Spec) -> tuple[int, ...]:
    """Return the ports of all probes and hooks that go to the pod's own address.

    As in the kubelet, a port's name is looked up only in the same container.
    """
    found: set[int] = set()
    for container in (*spec.containers, *spec.init_containers):
        probes = container.startup_probe, container.liveness_probe, container.readiness_probe
        for handler in filter(None, (*probes, container.lifecycle.post_start, container.lifecycle.pre_stop)):
            if (target := handler.http_get or handler.tcp_socket or handler.grpc) and not target.host:
                named = (each.container_port for each in container.ports if each.name == target.port)
                found.add(next(named, 0) if isinstance(target.port, str) else target.port)
    return tuple(sorted(port for port in found if 0 < port < 1 << 16))


@lru_cache(maxsize=1 << 16)
def _intern_cached(value: object) -> object:
    return value


def _intern(value: T) -> T:
    """Intern a value: return a recently seen equal object, to save memory."""
    return _intern_cached(value)  # type: ignore[return-value]
