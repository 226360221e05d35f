"""Egress gateway policies as agents receive them, and what each agent reports about them.

The loadbalancer component resolves the gateways' node selectors. Each agent matches its own pods
(:mod:`cilia.model.egress.matching`), so a new pod changes no row.
"""

from typing import ClassVar, Final

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.messages import Message
from cilia.contracts.specs import Spec
from cilia.contracts.tables import Readers, Row, Table

MAX_GROUPS: Final = 1024
"""Maximum number of gateway entries in all egress gateway policies together."""
MAX_GROUP_NODES: Final = 8
"""Maximum number of nodes that serve one gateway entry. Further matching nodes are not used."""
MAX_PREFIXES: Final = 16_384
"""Maximum number of destination and excluded CIDRs in all egress gateway policies together."""


class EgressSelector(Row, frozen=True):
    """An item of ``selectors``, in the syntax of ``kubectl -l``. An empty selector matches all."""

    pods: str = ""
    """Matches the labels of a pod's identity, which include those of its namespace."""
    nodes: str = ""
    """Matches the labels of the pod's node."""


class GatewayNode(Row, frozen=True):
    """A node that can serve a gateway group."""

    name: NodeName
    ipv4: str
    """The node's end of the VXLAN tunnel."""
    is_draining: bool = False
    """The node is drained or cordoned, so new flows prefer the others."""


class GatewayGroup(Row, frozen=True):
    """An entry of ``egressGateways``, or the ``egressGateway``, and the nodes that it selects."""

    id: int
    """Unique in the cluster: 32 bits, never 0. It is a hash, so it survives a loss of etcd."""
    nodes: tuple[GatewayNode, ...] = ()
    """Sorted by name. The first node that works is the gateway, and the others stand by."""
    egress_ipv4: str = ""
    egress_ipv6: str = ""
    """If only one of the two addresses is set, the other family uses the first address of the same
    device. If the address floats, that family is dropped.
    """
    interface: str = ""
    """Without addresses, use the first of this device, or else of the default route's device."""
    announce: str = ""
    """``l2`` or ``bgp`` if the nodes announce the addresses, which are then on no device."""
    node_selector: str = ""
    conflict: str = ""
    """Describes another use of a floating address. While there is one, the group has no nodes."""

    @property
    def why_empty(self) -> str:
        """For a group without nodes, the reason."""
        return self.conflict or f"no node matches {self.node_selector!r}"

    @property
    def is_floating(self) -> bool:
        """Whether the addresses move between the nodes."""
        return bool(self.announce)

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses that the policy names."""
        return tuple(filter(None, (self.egress_ipv4, self.egress_ipv6)))


class EgressPolicy(Row, frozen=True):
    """A CiliumEgressGatewayPolicy. Writer: loadbalancer. Key: its name."""

    name: str
    selectors: tuple[EgressSelector, ...] = ()
    destinations: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()
    groups: tuple[GatewayGroup, ...] = ()
    """Each pod prefers one of them, and the others stand by."""
    unknown: str = ""
    """Why the row cannot be computed. If this is set, agents keep the version that they have."""
    labels: dict[str, str] = {}
    """The object's labels, if BGP announces its addresses. CiliumBGPAdvertisements select them."""

    @property
    def families(self) -> frozenset[int]:
        """The IP versions of the destinations."""
        return frozenset(6 if ":" in each else 4 for each in self.destinations)


class EgressPolicySpec(Spec, frozen=True, kw_only=True):
    """A parsed CiliumEgressGatewayPolicy. Its groups have no nodes."""

    kind: ClassVar[str] = "CiliumEgressGatewayPolicy"
    policy: EgressPolicy
    warnings: tuple[str, ...] = ()

    def describe_ineffective(self) -> tuple[str, ...]:
        """Return the parser's warnings."""
        return self.warnings


class EgressNode(Row, frozen=True):
    """All labels of a node; absent while they are unknown. Writer: loadbalancer. Key: its name."""

    labels: dict[str, str]


class PortExhaustion(Message, frozen=True):
    """A destination for which a gateway has recently found no free source port."""

    address: str
    destination: str
    """Such as ``192.0.2.1:443/TCP``."""
    drops: int = 0


class ServedGroup(Message, frozen=True):
    """A gateway group, as one of its nodes sees it."""

    addresses: tuple[str, ...] = ()
    """The source addresses that the node uses, at most one for each IP family."""
    problem: str = ""
    """Why the node cannot serve the group, or one of its families."""
    exhausted: tuple[PortExhaustion, ...] = ()


class UsedGroup(Message, frozen=True):
    """A gateway group, as the node of a selected pod sees it."""

    gateway: str = ""
    """The node that gets new flows; empty if they are dropped."""
    responding: tuple[str, ...] = ()
    """The nodes that respond to probes."""
    is_spare: bool = False
    """The node's pods send their new flows to other groups of the policy."""


class AskEgress(Message, frozen=True):
    """An agent's ``egress``: report the state of the egress gateway on the node."""

    sequence: Revision = Revision(0)
    """Report an obstacle unless the table ``egress`` has reached this sequence."""


class EgressStatus(Message, frozen=True):
    """Response to ``egress``. Groups are listed by ID."""

    obstacles: tuple[str, ...] = ()
    """Why the kernel does not have the current policies; empty if it does."""
    served: dict[int, ServedGroup] = {}
    used: dict[int, UsedGroup] = {}
    unannounced: dict[int, str] = {}
    """Why the node cannot announce a group's floating addresses."""
    endpoints: int = 0
    """Number of local pods that a policy selects."""
    held: tuple[str, ...] = ()
    """The floating addresses for which the node answers ARP or NDP."""
    doubts: dict[int, str] = {}
    """Why the replies to a group's announced addresses may not arrive."""


AGENT_EGRESS = Call("agent", "egress", AskEgress, EgressStatus, OBSERVERS)
EGRESS: Final = Table("egress", "loadbalancer", str, EgressPolicy, readers=Readers.ALL_AGENTS)
"""Egress gateway policies. The table is published only while the feature is on."""
EGRESS_NODES: Final = Table("egress-nodes", "loadbalancer", str, EgressNode, lambda key: key, Readers.OWN_NODE)
"""The labels that the ``selectors`` of egress gateway policies match, one shard per node."""
