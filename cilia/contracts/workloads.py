"""Tables by which agents hear what Kubernetes says of their node and its pods.

Their truth is the API server's, not etcd's, so only the elected replica of ``kubernetes`` has them:
its term is their epoch, and it counts their sequence. A row that is missing means that nothing is
known, and changes nothing of a pod or a node.
"""

from typing import Final

from cilia.contracts.ids import NamedPort, NodeName
from cilia.contracts.tables import Row, Table

Pairs = tuple[tuple[str, str], ...]
"""Labels as (key, value), sorted."""


class WorkloadKey(Row, frozen=True):
    """Key of a pod of Kubernetes."""

    node: NodeName
    namespace: str
    name: str


class Workload(Row, frozen=True):
    """A pod of Kubernetes that is bound to a node and needs a network. Writer: kubernetes."""

    uid: str
    """Its ``K8S_POD_UID``, as the runtime is told; that of a static pod is not its mirror's."""
    labels: Pairs = ()
    """Its own labels, without those that only the platform may set."""
    namespace_labels: Pairs = ()
    service_account: str = ""
    named_ports: tuple[NamedPort, ...] = ()


class Machine(Row, frozen=True):
    """A node as Kubernetes has it. Writer: kubernetes. Key: :func:`~.names.node_name` of it."""

    labels: Pairs = ()
    pod_cidrs: tuple[str, ...] = ()
    """Its ``spec.podCIDRs``; none where Kubernetes gives nodes no networks."""
    name: str = ""
    """Its name in Kubernetes."""


WORKLOADS: Final = Table[WorkloadKey, Workload]("workloads", "kubernetes", WorkloadKey, Workload, lambda key: key.node)
MACHINES: Final = Table[NodeName, Machine]("machines", "kubernetes", str, Machine, lambda name: name)  # type: ignore[arg-type]
"""One shard per node, in both: an agent hears its own."""
