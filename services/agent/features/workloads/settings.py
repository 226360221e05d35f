"""The agent's ``kubernetes.*`` settings."""

from msgspec import Struct

from services.agent.base.validation import refuse


class KubernetesConfig(Struct, frozen=True, kw_only=True):
    """How the agent uses Kubernetes' Pod and Node objects."""

    enabled: bool = False
    """Treat the runtime's containers as Kubernetes pods, and take their labels only from
    Kubernetes. The Helm chart turns this on.
    """
    pod_cidrs: bool = False
    """Use the Node's ``podCIDRs`` as the node's address blocks. This needs
    ``kubernetes.enabled``.
    """
    beside_cilium: bool = False
    """Other nodes still run Cilium. The node keeps the blocks of its CiliumNode, and a new pod
    starts only when Cilium can know it. This needs ``kubernetes.enabled``.
    """
    node_labels: tuple[str, ...] = ("topology.kubernetes.io/region", "node-role.kubernetes.io/*")
    """Keys of the Node labels that are sent to the agents of other nodes, in addition to the zone.
    ``*`` matches any text. Nodes that differ in one of these labels have different identities.
    """
    wait_seconds: float = 10.0
    """How long a new pod waits for its data from Kubernetes before the runtime gets an error, up to
    60.
    """

    def __post_init__(self) -> None:
        if self.pod_cidrs and not self.enabled:
            refuse("kubernetes.pod_cidrs", "true", "needs kubernetes.enabled")
        if self.beside_cilium and not self.enabled:
            refuse("kubernetes.beside_cilium", "true", "needs kubernetes.enabled")
        if not 0 < self.wait_seconds <= 60:
            refuse("kubernetes.wait_seconds", self.wait_seconds, "must be above 0 and up to 60 seconds")
