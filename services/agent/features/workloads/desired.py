"""Derives the labels, ports and pod CIDRs of the node and its pods from Kubernetes objects. No I/O.

Any user who creates a pod can choose its labels, so labels with reserved keys are ignored
(CVE-2023-39347). The namespace and service account come from the Pod's own fields instead.
"""

from fnmatch import fnmatchcase
from ipaddress import ip_network
from typing import NamedTuple

from msgspec.structs import asdict, replace

from cilia.contracts.agent import CreateEndpoint
from cilia.contracts.ids import NamedPort
from cilia.contracts.labels import NAME_OF_NAMESPACE, is_platform_key, security_labels
from cilia.contracts.labels import node as node_labels
from cilia.contracts.services import ZONE_LABEL
from cilia.contracts.workloads import Machine, Workload
from services.agent.base.config import Config
from services.agent.core.endpoint.stages import CreatePod, CreateReplica, replica_security_labels


class NodeInfo(NamedTuple):
    """Labels, zone and assigned blocks of the node."""

    labels: tuple[str, ...]
    zone: str
    assigned: tuple[str, ...]


def with_pod_metadata(request: CreateEndpoint, row: Workload) -> CreateEndpoint:
    """Add a Kubernetes pod's labels, ports, pools and owner to an endpoint request."""
    ports: dict[tuple[str, str], NamedPort] = {}
    for port in row.named_ports:  # two containers may use one name; Kubernetes uses the first
        ports.setdefault((port[0], port[1].upper()), port)
    return replace(
        CreateReplica(**asdict(request), gateway=row.gateway) if row.gateway else CreatePod(**asdict(request)),
        labels=_pod_labels(row),
        namespace_labels=_namespace_labels(row),
        service_account=row.service_account,
        named_ports=tuple(ports.values()),
        probe_ports=row.probe_ports,
        pools=row.pools,
        owner=row.owner,
    )


def labels_of(namespace: str, row: Workload) -> tuple[str, ...]:
    """Return the security labels of a pod, sorted.

    Raises:
        BadLabel: A label is invalid, or there are too many.
    """
    if row.gateway:
        return replica_security_labels(row.gateway, _pod_labels(row), _namespace_labels(row))
    return security_labels(namespace, _pod_labels(row), _namespace_labels(row), row.service_account)


def _pod_labels(row: Workload) -> dict[str, str]:
    return {key: value for key, value in row.labels if not is_platform_key(key)}


def _namespace_labels(row: Workload) -> dict[str, str]:
    labels = row.gateway_namespace_labels if row.gateway else row.namespace_labels
    return {key: value for key, value in labels if key != NAME_OF_NAMESPACE}


def node_info_of(machine: Machine, config: Config) -> NodeInfo:
    """Return the node's labels, zone and blocks. Configured labels override those of Kubernetes.

    Raises:
        ValueError: A required podCIDR is missing, or a label or podCIDR is invalid.
    """
    patterns = (ZONE_LABEL, *config.kubernetes.node_labels)
    labels = {key: value for key, value in machine.labels if any(fnmatchcase(key, each) for each in patterns)}
    labels |= dict(label.partition("=")[::2] for label in config.labels)
    texts = tuple(f"{key}={value}" for key, value in sorted(labels.items()))
    node_labels(texts)
    assigned: tuple[str, ...] = ()
    if config.kubernetes.beside_cilium:
        assigned = _blocks(machine.cilium_cidrs, config.versions, " in its CiliumNode; let it run Cilium first")
    elif config.kubernetes.pod_cidrs:
        assigned = _blocks(machine.pod_cidrs, config.versions, "; kube-controller-manager needs --allocate-node-cidrs")
    return NodeInfo(texts, labels.get(ZONE_LABEL, ""), assigned)


def _blocks(cidrs: tuple[str, ...], versions: tuple[int, ...], advice: str) -> tuple[str, ...]:
    blocks: dict[int, str] = {block.version: str(block) for block in map(ip_network, cidrs)}
    for version in versions:
        if version not in blocks:
            raise ValueError(f"the Node has no IPv{version} podCIDR{advice}")
    return tuple(blocks[version] for version in versions)
