"""Tables that give each agent the Kubernetes data about its node and its pods.

The source of truth is the API server, not etcd, so only the leader of the ``kubernetes`` component
serves these tables. That leader numbers the updates itself. Its election term serves as the
*epoch*, which distinguishes its numbers from those of earlier leaders. A missing row means that
nothing is known; it causes no change to a pod or a node.
"""

from typing import Final

from cilia.contracts.ids import NamedPort, NodeName
from cilia.contracts.node_config import Override
from cilia.contracts.pod_pools import NO_CHOICE, PoolChoice
from cilia.contracts.tables import Readers, Row, Table

Pairs = tuple[tuple[str, str], ...]
"""Labels as (key, value), sorted."""
ROUTER_ANNOTATION: Final = "config.cilium.io/disable-source-ip-verification"
"""Annotation with which a pod asks to send with addresses from outside the cluster."""
DELEGATION_ANNOTATION: Final = "config.cilium.io/delegate-source-ip-verification"
"""Annotation with which a namespace lets its pods use :data:`ROUTER_ANNOTATION`."""


class WorkloadKey(Row, frozen=True):
    """Key of a Kubernetes pod."""

    node: NodeName
    namespace: str
    name: str


class Workload(Row, frozen=True):
    """A Kubernetes pod that is bound to a node. Writer: kubernetes."""

    uid: str
    """The ``K8S_POD_UID`` that the runtime gets. A static pod's differs from its mirror pod's."""
    labels: Pairs = ()
    """The pod's own labels, without those that only the platform may set."""
    namespace_labels: Pairs = ()
    service_account: str = ""
    named_ports: tuple[NamedPort, ...] = ()
    pools: PoolChoice = NO_CHOICE
    """The address pools that the annotations of the pod and its namespace name."""
    is_ready: bool = False
    """The pod is ready and not terminating, so a local redirect policy may send it new flows."""
    owner: str = ""
    """``Kind/name`` of the pod's workload; ``Pod/<name>`` if it has no controller."""
    gateway: str = ""
    """ID of the gateway whose replica the pod is."""
    gateway_namespace_labels: Pairs = ()
    """Labels of that gateway's namespace."""
    host_addresses: tuple[str, ...] = ()
    """The addresses of a pod with ``hostNetwork``, which has no endpoint; empty for other pods."""
    is_router: bool = False
    """The pod has turned off source address verification, and its namespace allows that."""
    probe_ports: tuple[int, ...] | None = None
    """TCP ports of the kubelet's probes and hooks; None if an older release serves the table."""


class Machine(Row, frozen=True):
    """A Kubernetes Node. Writer: kubernetes. Key: its :func:`~.names.node_name`."""

    labels: Pairs = ()
    pod_cidrs: tuple[str, ...] = ()
    """The Node's ``spec.podCIDRs``; empty if Kubernetes assigns no pod CIDRs."""
    name: str = ""
    """The Node's name in Kubernetes."""
    cilium_cidrs: tuple[str, ...] = ()
    """The blocks of the node's CiliumNode, while the cluster moves from Cilium."""
    overrides: tuple[Override, ...] = ()
    """Settings of its agent that come from CiliumNodeConfigs."""


WORKLOADS: Final = Table("workloads", "kubernetes", WorkloadKey, Workload, lambda key: key.node, Readers.OWN_NODE)
"""Kubernetes pods, one shard per node."""
MACHINES: Final = Table[NodeName, Machine]("machines", "kubernetes", str, Machine, lambda name: name, Readers.OWN_NODE)  # type: ignore[arg-type]
"""Kubernetes Nodes, one shard per node."""
