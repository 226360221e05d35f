"""The results of ``cilia migrate``, and what Cilia's parts share while Cilium runs beside them."""

from enum import StrEnum
from typing import Any, Final

from cilia.contracts.calls import AGENTS, Call
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty, Message, NodeMessage

CILIUM_STATE_KINDS: Final = frozenset(
    {"CiliumBGPNodeConfig", "CiliumEndpoint", "CiliumEndpointSlice", "CiliumIdentity", "CiliumNode"}
)
"""Kinds in which Cilium keeps its own state. They configure nothing, so Cilia loses nothing."""
TETRAGON_KINDS: Final = frozenset({"PodInfo", "TracingPolicy", "TracingPolicyNamespaced"})
"""Kinds of Tetragon, which shares the API group and runs with any CNI plugin."""
NETWORK_LABEL: Final = "cilia.io/network"
"""The Node label that selects Cilium's or Cilia's DaemonSets. A Node without it runs Cilium."""
CILIUM_ENDPOINT_SECONDS: Final = 4.0
"""Time for which a new pod waits for its CiliumEndpoint."""


class NodeNetwork(StrEnum):
    """The values of :data:`NETWORK_LABEL`."""

    NONE = "none"
    """Neither agent may run, because the node is being cleaned."""
    CILIA = "cilia"
    CILIUM = "cilium"
    """The node is going back, and Cilium's agent is not ready yet."""


class Support(StrEnum):
    """How an object, an annotation or a value behaves under Cilia."""

    UNSUPPORTED = "unsupported"
    UNKNOWN = "unknown"
    """The check cannot read the item, or does not recognise it."""
    DIFFERENT = "different"
    UNCHANGED = "unchanged"


class MigrationFinding(Message, frozen=True):
    """The result for one object, annotation or value."""

    support: Support
    subject: str
    """The item that was checked: ``Kind namespace/name``, ``value KEY``, or ``file``."""
    detail: str
    source: str
    """Where the item was found: ``file:line``, or ``cluster``."""
    installations: tuple[str, ...] = ()
    """The installations of Cilium that it concerns, named as in ``values``."""


class MigrationReport(Message, frozen=True):
    """The result of ``cilia migrate check``."""

    findings: tuple[MigrationFinding, ...]
    values: dict[str, dict[str, Any]]
    """Cilia's Helm values for each installation of Cilium, by the source that declares it."""


class Outcome(StrEnum):
    """What ``cilia migrate cleanup`` did with an item."""

    FOUND = "found"
    """The item would be removed, but this is a dry run."""
    REMOVED = "removed"
    KEPT = "kept"
    """The item was not removed, because it may belong to another program."""
    FAILED = "failed"


class CleanupItem(Message, frozen=True):
    """A program, device, route, rule or file that Cilium left on a node."""

    outcome: Outcome
    kind: str
    name: str
    reason: str = ""
    """Why the item was kept, or why its removal failed."""
    node: str = ""
    """Name of the Kubernetes Node; empty for the local host."""


class CleanupRequest(Message, frozen=True, kw_only=True):
    """The argument of the program that cleans one node."""

    bpffs: str
    cgroup: str
    cni_directory: str
    pod_networks: tuple[str, ...]
    """Networks within which Cilium's direct routes to other nodes are removed."""
    is_dry_run: bool


class NodeProgress(Message, frozen=True):
    """One node in the result of ``cilia migrate status``."""

    name: str
    network: NodeNetwork
    is_ready: bool
    """The agent of that network is ready."""
    pods: int
    """Number of pods that need a pod network, without those of DaemonSets."""


class MigrationProgress(Message, frozen=True):
    """The result of ``cilia migrate status``."""

    nodes: tuple[NodeProgress, ...]
    obstacles: tuple[str, ...]
    """Why no node can move while the others keep running."""
    next_step: str


class AwaitCiliumEndpoint(NodeMessage, frozen=True):
    """``kubernetes.cilium-endpoint``: wait until Cilium's agents can learn a new pod's address."""

    node: NodeName
    namespace: str
    name: str
    address: str


KUBERNETES_CILIUM_ENDPOINT = Call("kubernetes", "cilium-endpoint", AwaitCiliumEndpoint, Empty, AGENTS)
