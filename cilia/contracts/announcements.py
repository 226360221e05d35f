"""What each node announces to the network by ARP, neighbour discovery and BGP.

The loadbalancer component resolves node selectors and references between objects. Service selectors
are left for the agents to evaluate, so that changing a selector updates only one table row,
atomically. No row contains a password.
"""

from functools import lru_cache
from typing import Final

from cilia.contracts.calls import Call
from cilia.contracts.ids import NodeName
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.messages import Message
from cilia.contracts.services import Service
from cilia.contracts.tables import Readers, Row, Table

L2_CLASS: Final = "io.cilium/l2-announcer"
BGP_CLASS: Final = "io.cilium/bgp-control-plane"
DEFAULT_CLASS: Final = "kubernetes.io/default"
"""Placeholder ``loadBalancerClass`` for a Kubernetes Service that specifies no class, and whose
addresses are assigned by a load balancer other than Cilia.
"""


@lru_cache(maxsize=1024)
def _parse_selector(selector: str) -> LabelSelector:
    return LabelSelector.parse(selector) if selector else LabelSelector()


def selects(selector: str, labels: dict[str, str]) -> bool:
    """Return True if a selector matches the labels. An empty selector matches all.

    Raises:
        ValueError: The selector is not valid.
    """
    return all(
        (term.key in labels and (term.values is None or labels[term.key] in term.values)) is not term.is_negated
        for term in _parse_selector(selector).terms
    )


class ServiceChoice(Row, frozen=True):
    """Selects Services, and some of their addresses."""

    balancer_class: str
    """A Service matches if it has this ``loadBalancerClass``, or no class."""
    selector: str = ""
    balancer_ips: bool = False
    external_ips: bool = False
    cluster_ips: bool = False

    def addresses_of(self, name: str, service: Service) -> tuple[str, ...]:
        """Return the selected LoadBalancer and external addresses of ``namespace/name``."""
        has_class = service.balancer_class in ("", DEFAULT_CLASS, self.balancer_class)
        found = service.balancer_ips if self.balancer_ips and has_class else ()
        if self.external_ips and (has_class or self.balancer_class == BGP_CLASS):  # as in Cilium
            found += service.external_ips
        return found if found and self._selects(name, service) else ()

    def cluster_ips_of(self, name: str, service: Service) -> tuple[str, ...]:
        """Return the selected ClusterIPs of the Service ``namespace/name``."""
        is_selected = self.cluster_ips and service.offers_cluster_ips and self._selects(name, service)
        return service.cluster_ips if is_selected else ()

    def _selects(self, name: str, service: Service) -> bool:
        namespace, _, short = name.partition("/")
        names = {"io.kubernetes.service.name": short, "io.kubernetes.service.namespace": namespace}
        return selects(self.selector, dict(service.labels) | names)


class L2Rule(Row, frozen=True):
    """A CiliumL2AnnouncementPolicy on a node that it selects."""

    name: str
    services: ServiceChoice
    interfaces: tuple[str, ...] = ()
    """Regular expressions for the names of uplinks; empty leaves the choice to the agent."""


class Attributes(Row, frozen=True, order=True):
    """Path attributes of a route."""

    communities: tuple[tuple[int, ...], ...] = ()
    """BGP communities, sorted. A standard community has two numbers, and a large one has three."""
    local_preference: int = -1
    """BGP local preference; -1 means the default."""

    def merge(self, other: "Attributes") -> "Attributes":
        """Return the union of both sets of communities, with the higher local preference."""
        communities = tuple(sorted({*self.communities, *other.communities}))
        return Attributes(communities, max(self.local_preference, other.local_preference))


class Bfd(Row, frozen=True):
    """Timers of a BFD session."""

    interval_ms: int = 300
    multiplier: int = 3


class PeerOptions(Row, frozen=True):
    """The session settings of a CiliumBGPPeerConfig."""

    families: tuple[int, ...] = (4, 6)
    port: int = 179
    source_interface: str = ""
    hold_seconds: int = 90
    keepalive_seconds: int = 30
    connect_retry_seconds: int = 120
    multihop: int = 1
    restart_seconds: int = 0
    """Graceful restart time; 0 turns graceful restart off."""
    secret: str = ""
    """Name of the secret with the TCP MD5 password."""
    bfd: Bfd | None = None


class Peering(Row, frozen=True):
    """A BGP session that a node should have."""

    instance: str
    name: str
    local_asn: int
    peer_asn: int
    """The peer's AS number; 0 accepts any external AS."""
    address: str = ""
    gateway_family: int = 0
    """If there is no address, the peer is the default gateway of this IP family."""
    peer_config: str = ""
    local_port: int = 0
    local_address: str = ""
    router_id: str = ""
    options: PeerOptions = PeerOptions()


class Export(Row, frozen=True):
    """Routes of one IP family for all peers that use a CiliumBGPPeerConfig."""

    peer_config: str
    family: int
    attributes: Attributes = Attributes()
    networks: tuple[str, ...] = ()
    interface: str = ""
    services: ServiceChoice | None = None
    aggregation: int | None = None
    """Prefix length for Service addresses; None means host routes."""


class Announcements(Row, frozen=True):
    """Everything that one node announces. Writer: loadbalancer. Key: the node's name."""

    l2: tuple[L2Rule, ...] = ()
    peerings: tuple[Peering, ...] = ()
    exports: tuple[Export, ...] = ()
    draining: bool = False
    unknown: str = ""
    """Why the row cannot be computed. If this is set, the node keeps its current announcements."""
    is_leaving: bool = False
    """The node is drained or cordoned, so other nodes are preferred for Service addresses."""
    substitutes: tuple[NodeName, ...] = ()
    """If the node is leaving, a few staying nodes that can take over its BGP routes."""


class Condition(Row, frozen=True):
    """A status condition of a stored object."""

    type: str
    status: bool
    reason: str
    message: str = ""
    is_problem: bool = False


class CheckAnnounced(Message, frozen=True):
    """An agent's ``announced``: report which of these Service addresses the node announces."""

    addresses: tuple[str, ...]


class Announced(Message, frozen=True):
    """Response to ``announced``."""

    addresses: tuple[str, ...] = ()
    """The node answers ARP or NDP for these, or advertises them in an established BGP session."""
    on_link: tuple[str, ...] = ()
    """Those for which it answers on the device that has their subnet. Only one node should."""
    problems: dict[str, tuple[str, ...]] = {}
    """Cause -> the addresses that the node should announce, but does not."""


AGENT_ANNOUNCED = Call("agent", "announced", CheckAnnounced, Announced)
ANNOUNCEMENTS: Final = Table("announcements", "loadbalancer", str, Announcements, lambda key: key, Readers.OWN_NODE)
"""L2 and BGP announcements, one shard per node. A row with only defaults is left out."""
CONDITIONS: Final = Table("conditions", "loadbalancer", str, tuple[Condition, ...])
"""Conditions of pools, L2 policies and BGP objects, by object key."""
