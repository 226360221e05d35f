"""Health of the paths between nodes, which each agent measures by probing the other nodes.

An agent returns its probe results in the field ``health`` of its ``status`` response
(:class:`~.agent.AgentStatus`). The field is None if probes are off. docs/reference/health.md
describes the probes.
"""

from collections import Counter
from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Count, Message

WHOLE_ROW: Final = 32
"""An agent lists all its peers if it has at most this many."""
MAX_UNHEALTHY_PEERS: Final = 8
"""Maximum number of peers listed in a larger cluster: only unhealthy ones, unreachable first."""


class Reachability(StrEnum):
    """Result of one node's probes of another node."""

    PENDING = "pending"
    """The node has not been probed yet."""
    REACHABLE = "reachable"
    IMPAIRED = "impaired"
    """Some probes fail, but the pod network path responds in every IP family."""
    UNREACHABLE = "unreachable"
    """In at least one IP family, no probe gets a reply on the pod network path, or the health
    endpoint's TCP fails where no firewall for the node's own traffic explains it.
    """


class PeerHealth(Message, frozen=True):
    """One cell of the connectivity matrix."""

    node: NodeName
    state: Reachability = Reachability.PENDING
    failing: tuple[str, ...] = ()
    """Probes without a reply, as ``path/icmp|tcp/ipv4|ipv6``, such as ``pods/tcp/ipv6``. The paths
    are ``node``, ``pods``, ``pod-to-pod``, ``pod-to-node`` and ``node-port``.
    """
    detail: str = ""
    """The failing probes as readable text, such as ``no answer on the pods' path``."""
    round_trip_ms: float = 0.0
    """Fastest round trip, on the pod network path if that replied; 0 if there was no reply."""
    probed_ns: int = 0
    """Unix time in ns of the latest probes."""
    endpoint_probed: bool = False
    """The latest probes included those between the two nodes' health endpoints."""


class NodeHealth(Message, frozen=True):
    """One row of the connectivity matrix: one node's view of the other nodes."""

    period_seconds: float
    """Time that the node takes to probe every other node once."""
    counts: dict[str, Count]
    """:class:`Reachability` -> number of peers, including those that are not listed."""
    peers: tuple[PeerHealth, ...]
    endpoint_error: str = ""
    """Reason why this node's health endpoint does not work; empty if it does."""


def find_unreachable(rows: Iterable[NodeHealth | None]) -> set[NodeName]:
    """Return the nodes that most of some agents have probed in vain, and none with success."""
    present = [row for row in rows if row]
    probed = [cell for row in present for cell in row.peers if cell.state is not Reachability.PENDING]
    replying = {cell.node for cell in probed if cell.round_trip_ms or cell.state is not Reachability.UNREACHABLE}
    counts = Counter(cell.node for cell in probed)
    return {node for node, count in counts.items() if 2 * count > len(present)} - replying


class ProbeCluster(Message, frozen=True):
    """The agent's call ``mesh-probe``: send probes to the pod network of a remote cluster."""

    cluster: str


class ClusterProbed(Message, frozen=True):
    """Response to ``mesh-probe``. No field is set if the agent has sent no probe."""

    is_reachable: bool = False
    problem: str = ""


AGENT_MESH_PROBE = Call("agent", "mesh-probe", ProbeCluster, ClusterProbed, OBSERVERS)
