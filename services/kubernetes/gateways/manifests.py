"""Builds the Kubernetes objects that run a gateway. No I/O.

A pod's template has nothing from the Gateway except its name. An edit therefore never replaces the
pods, and a tenant's labels and annotations cannot instruct a webhook or a container runtime.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from cilia.contracts.gateways import GATEWAY_ANNOTATION, GATEWAY_NAME_LABEL, PROBE_PORT, GatewayWorkload, gateway_shard
from cilia.contracts.kinds import kind_of
from cilia.model.balancing.backends import SERVICE_NAME
from cilia.model.gateway.resolution.workloads import shorten
from services.kubernetes.api.objects import Metadata
from services.kubernetes.api.resources import Resource
from services.kubernetes.config import GatewaysConfig
from services.kubernetes.gateways.merging import Json
from services.kubernetes.imports.services import SOURCE
from services.kubernetes.imports.slices import MANAGED_BY
from services.kubernetes.workloads.pods import TERMINAL_PHASES

ID_LABEL: Final = "cilia.io/gateway-id"
"""Label of all objects of a gateway, with a hash of its ID."""
GRACE_SECONDS: Final = 70
"""A replica waits 5 s for the nodes to stop choosing it, and then drains for up to 60 s."""
SETTLE_SECONDS: Final = 10
"""Time for the other new pods to become ready, before a rollout stops an old pod on any node."""
MAX_SLICE_ENDPOINTS: Final = 1000
MAX_SLICE_PORTS: Final = 100
_DIRECTORY: Final = "/run/gateway"
_NOBODY: Final = 65534


class Failure(NamedTuple):
    """Why Kubernetes does not run a gateway as desired."""

    message: str
    affects_traffic: bool = False
    """The Service or a slice is out of date, so even ready replicas may get no traffic."""
    is_conflict: bool = False
    """An unrelated Service has the gateway's name."""


def owner_reference(resource: Resource, owner: Metadata) -> Json:
    """Return the reference that makes Kubernetes delete an object together with its owner."""
    return {"apiVersion": resource.api_version, "kind": resource.kind, "name": owner.name, "uid": owner.uid}


def build_deployment(gateway: str, workload: GatewayWorkload, config: GatewaysConfig) -> Json:
    """Return the Deployment of a gateway."""
    metadata, selector = _workload_metadata(gateway, workload, config), _selector(gateway)
    pod = {
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": GRACE_SECONDS,
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": _NOBODY,
            "runAsGroup": _NOBODY,
            "seccompProfile": {"type": "RuntimeDefault"},
            "sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}],
        },
        "affinity": _build_affinity(selector),
        "containers": [_build_container(config)],
        "volumes": [{"name": "state", "emptyDir": {"medium": "Memory"}}],
    }
    about = {"labels": metadata["labels"], "annotations": {GATEWAY_ANNOTATION: gateway}}
    spec = {
        "replicas": workload.replicas,
        "selector": selector,
        "revisionHistoryLimit": 2,
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0, "maxSurge": "100%"}},
        "minReadySeconds": SETTLE_SECONDS,
        "template": {"metadata": about, "spec": pod | json.loads(config.pod)},
    }
    return {"metadata": metadata, "spec": spec}


def _build_affinity(selector: Json) -> Json:
    """Spread the pods, but start each new one beside an old one, so that no announcement moves.

    Kubernetes before 1.31 drops the label keys. The higher weight then still spreads the pods.
    """

    def prefer(weight: int, keys: str) -> Json:
        term = {"labelSelector": selector, "topologyKey": "kubernetes.io/hostname", keys: ["pod-template-hash"]}
        return {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": weight, "podAffinityTerm": term}]}

    return {"podAffinity": prefer(25, "mismatchLabelKeys"), "podAntiAffinity": prefer(100, "matchLabelKeys")}


def _build_container(config: GatewaysConfig) -> Json:
    return {
        "name": "gateway",
        "image": config.image,
        "command": ["cilia-gateway", "--directory", f"{_DIRECTORY}/state"],
        "ports": [{"name": "metrics", "containerPort": PROBE_PORT}],
        "readinessProbe": {"httpGet": {"path": "/ready", "port": PROBE_PORT}, "periodSeconds": 2, "timeoutSeconds": 5},
        "livenessProbe": {
            "httpGet": {"path": "/live", "port": PROBE_PORT},
            "periodSeconds": 30,
            "timeoutSeconds": 10,
            "failureThreshold": 6,
        },
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        },
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [{"name": "state", "mountPath": _DIRECTORY}],
        **json.loads(config.container),
    }


def build_budget(gateway: str, workload: GatewayWorkload, config: GatewaysConfig) -> Json:
    """Return a PodDisruptionBudget that permits the eviction even of a single or unready pod."""
    spec = {"maxUnavailable": 1, "unhealthyPodEvictionPolicy": "AlwaysAllow", "selector": _selector(gateway)}
    return {"metadata": _workload_metadata(gateway, workload, config), "spec": spec}


def build_service(gateway: str, workload: GatewayWorkload, owner: Json) -> Json:
    """Return the Service of a gateway."""
    given, metadata = json.loads(workload.service), _metadata(gateway, workload, gateway)
    for field in ("labels", "annotations"):
        metadata[field] = given["metadata"].get(field, {}) | metadata[field]
    metadata["ownerReferences"] = [owner | {"controller": True}]
    return {"metadata": metadata, "spec": given["spec"] | {"selector": None}}


def build_slices(gateway: str, workload: GatewayWorkload, pods: Sequence[Json], owner: Json) -> Iterator[Json]:
    """Yield the EndpointSlices of a gateway, for each address family that its pods have."""
    ports = [
        {"name": each.get("name", ""), "protocol": each.get("protocol", "TCP"), "port": each["port"]}
        for each in json.loads(workload.service)["spec"]["ports"]
    ]
    for family in ("IPv4", "IPv6"):
        endpoints = [*_build_endpoints(pods, family)][:MAX_SLICE_ENDPOINTS]
        for start in range(0, len(ports) if endpoints else 0, MAX_SLICE_PORTS):
            metadata = _metadata(gateway, workload, f"{gateway}.{family.lower()}-{start // MAX_SLICE_PORTS}")
            metadata["labels"] |= {SERVICE_NAME: gateway.partition("/")[2], MANAGED_BY: "gateway.cilia.io"}
            yield {
                "metadata": metadata | {"ownerReferences": [owner]},
                "addressType": family,
                "endpoints": endpoints,
                "ports": ports[start : start + MAX_SLICE_PORTS],
            }


def _build_endpoints(pods: Iterable[Json], family: str) -> Iterator[Json]:
    for pod in pods:
        about, status = pod["metadata"], pod.get("status", {})
        addresses = [each["ip"] for each in status.get("podIPs", ()) if (":" in each["ip"]) == (family == "IPv6")]
        if addresses and status.get("phase") not in TERMINAL_PHASES:
            is_serving, is_ending = bool(find_condition(pod, "Ready", "True")), "deletionTimestamp" in about
            yield {
                "addresses": addresses,
                "conditions": {"ready": is_serving and not is_ending, "serving": is_serving, "terminating": is_ending},
                "nodeName": pod["spec"].get("nodeName"),
                "targetRef": {"kind": "Pod", **{field: about[field] for field in ("namespace", "name", "uid")}},
            }


def find_pod_failure(deployments: Iterable[Json], pods: Iterable[Json]) -> Failure | None:
    """Return why a pod is not created, scheduled or started, if Kubernetes says so."""
    for each in deployments:
        if found := find_condition(each, "ReplicaFailure", "True"):
            return Failure(f"failed to create a pod: {found.get('message')}")
    for each in pods:
        name = "{namespace}/{name}".format_map(each["metadata"])
        if found := find_condition(each, "PodScheduled", "False"):
            return Failure(f"failed to schedule pod {name}: {found.get('message')}")
        for container in each.get("status", {}).get("containerStatuses", ()):
            reason = container.get("state", {}).get("waiting", {}).get("reason")
            if reason not in (None, "ContainerCreating", "PodInitializing"):
                return Failure(f"failed to start pod {name}: {reason}")
    return None


def find_condition(body: Json, kind: str, status: str) -> Json | None:
    """Return an object's condition of a type, if it has the given status."""
    conditions = body.get("status", {}).get("conditions", ())
    return next((each for each in conditions if (each["type"], each["status"]) == (kind, status)), None)


def _selector(gateway: str) -> Json:
    return {"matchLabels": {ID_LABEL: gateway_shard(gateway)}}


def _workload_metadata(gateway: str, workload: GatewayWorkload, config: GatewaysConfig) -> Json:
    readable = gateway.replace("/cilium-", "-").replace("/", "-")[:33].rstrip("-")
    metadata = _metadata(gateway, workload, f"{config.namespace}/{readable}-{gateway_shard(gateway)[:12]}")
    metadata["labels"]["app.kubernetes.io/name"] = "cilia-gateway"
    return metadata


def _metadata(gateway: str, workload: GatewayWorkload, key: str) -> Json:
    namespace, _, name = key.partition("/")
    labels = {ID_LABEL: gateway_shard(gateway)}
    if kind_of(workload.source) == "Gateway":
        labels[GATEWAY_NAME_LABEL] = shorten(workload.source.rpartition("/")[2], allows_dots=True)
    annotations = {GATEWAY_ANNOTATION: gateway, SOURCE: workload.source}
    return {"namespace": namespace, "name": name, "labels": labels, "annotations": annotations}
