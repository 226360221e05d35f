"""Messages for waiting until the nodes enforce a policy change.

Each change has a revision number. An agent acknowledges a revision once it has programmed it into
the kernel. The revision is then *realised* on that node.
"""

from typing import Final

from cilia.contracts.calls import AGENTS, COMPONENTS, KUBERNETES, OBSERVERS, Call
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.messages import Message

SERVICE_KEYS: Final = ("Service/", "EndpointSlice/")
"""Given such keys, ``policy.wait`` waits for the ``toServices`` rules that the objects affect."""


class WaitRealised(Message, frozen=True):
    """``policy.wait``: wait until every affected agent has realised ``revision`` (0: latest)."""

    revision: Revision
    timeout_seconds: float = 10.0
    keys: tuple[str, ...] | None = None
    """The objects of the change; by default, those that ``revision`` stored. The wait includes what
    they depend on, such as secrets and addresses. If set, it leaves out other objects that a node
    cannot apply.
    """


class Grants(Message, frozen=True):
    """The pods for which a subject's new policy lifts a denial, in one direction.

    The denial must stay while the other end's node may allow what its own new policy denies.
    """

    subject: Identity
    egress: bool
    peers: tuple[Identity, ...] | None = None
    """None means any pod of the cluster."""


class PeerLimits(Message, frozen=True):
    """What the policies of some lagging peers do to their flows with some subjects."""

    subjects: tuple[Identity, ...]
    egress: bool
    """The direction, seen from the subjects."""
    peers: tuple[Identity, ...]
    ports: tuple[tuple[int, int, int, int], ...]
    """IP protocol, port, number of leading port bits, and limits: 0 allows, 15 denies, and other
    values allow under conditions. The longest match applies.
    """


class LaggingPeers(Message, frozen=True):
    """The peers of some :class:`Grants` that have a pod on a node that lacks ``revision``."""

    revision: Revision
    """The newest revision that changed policies."""
    since: Revision = Revision(0)
    """``limits`` is valid only for subjects' policies of at least this revision."""
    limits: tuple[PeerLimits, ...] = ()
    """Peers that allow everything are left out."""
    nodes: tuple[NodeName, ...] = ()
    """Some of the lagging nodes."""
    are_too_many: bool = False
    """``limits`` is empty, because too many peers lag."""
    retry_seconds: float = 0.0
    """Minimum delay before the request is repeated."""


class Postponed(Message, frozen=True):
    """A node keeps denials that its policies have lifted, because other nodes lag."""

    checked: Revision
    """The denials hit only flows that this revision denies at their other end; 0 if they may hit
    allowed flows.
    """
    is_for_all_pods: bool = False
    """The node lifts no denial of any pod, not even for a new identity."""


class WaitKnown(Message, frozen=True):
    """``policy.known``: wait until every agent whose policy selects an identity has applied it.

    This covers the identity's labels, addresses and named ports as of ``revision``. The response is
    :class:`Realised`.
    """

    identity: Identity
    revision: Revision
    timeout_seconds: float = 1.0
    list_confirming: bool = False
    """Respond with :class:`ConfirmingNodes`, without waiting for any agent."""
    previous_labels: tuple[tuple[str, ...], ...] = ()
    """With ``list_confirming``: the label sets that the pod's addresses had before."""
    grants: tuple[Grants, ...] = ()
    """Respond with ``lagging`` for these, without waiting for any agent. ``identity`` is unused."""
    max_peers: int = 0
    """With ``grants``: the maximum number of lagging peers to describe."""


class NodeRealised(Message, frozen=True):
    """Realisation of a revision on one node."""

    node: NodeName
    endpoints: int
    milliseconds: float
    """Time from the acceptance of the change to its realisation in the kernel."""


class Realised(Message, frozen=True):
    """Response to ``policy.wait``."""

    revision: Revision
    complete: bool
    nodes: tuple[NodeRealised, ...] = ()
    stragglers: tuple[NodeName, ...] = ()
    """Affected nodes that have not acknowledged the revision yet."""
    storing_milliseconds: float = 0.0
    """Time from accepting the change until it was stored in etcd; 0 if unknown. Each node's time
    includes it.
    """
    reasons: tuple[str, ...] = ()
    """What the change is still waiting for, as far as that is known."""


class ConfirmingNodes(Realised, frozen=True):
    """Response to ``policy.known``. With ``list_confirming``, it lists nodes, and resolved policy
    includes the identity from ``revision`` on.
    """

    confirming: tuple[NodeName, ...] = ()
    """Nodes that would let forbidden traffic pass until they know the pod's addresses."""
    lagging: LaggingPeers | None = None
    """The response to ``grants``."""


class Acknowledgement(Message, frozen=True):
    """Event: an agent has realised resolved policy in its kernel."""

    node: NodeName
    subjects: dict[Identity, Revision]
    """Subject identity -> sequence of its shard of RESOLVED that is now enforced.

    Shared peer sets count as subjects. Their sequence is 0 when the node drops them.
    """
    endpoints: int
    """Number of affected local endpoints."""
    realised_ns: int
    """Unix time in ns."""
    capacity: int = 0
    """Maximum number of entries in the node's policy map; 0 if not reported."""
    postponed: Postponed | None = None
    """Set while the node enforces all denials of its policies, but not all permissions."""


POLICY_WAIT = Call("policy", "wait", WaitRealised, Realised, KUBERNETES | OBSERVERS)
POLICY_KNOWN = Call("policy", "known", WaitKnown, ConfirmingNodes, AGENTS | COMPONENTS | OBSERVERS)
LOADBALANCER_WAIT = Call("loadbalancer", "wait", WaitRealised, Realised, OBSERVERS)
"""Wait until all nodes have programmed a revision; 0 means all that etcd holds, including pods."""
