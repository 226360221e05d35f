"""The tables of Services and of backends, which every node receives for load balancing.

All backends of one Service are updated atomically. However, the two tables arrive separately, so
one can be newer than the other. A node keeps a Service's previous state until :func:`is_whole`
confirms that both tables agree.
"""

import zlib
from collections.abc import Collection
from enum import StrEnum
from typing import Final

from cilia.contracts.redirects import Redirect
from cilia.contracts.tables import Readers, Row, Table

SHARDS: Final = 16
_DNS_PORT: Final = 53
NODE_PORTS: Final = range(30_000, 32_768)
MAGLEV_SIZES: Final = (251, 509, 1021, 2039, 4093, 8191, 16_381, 32_749, 65_521, 131_071)
DEFAULT_WEIGHT: Final = 100
MAX_BACKENDS: Final = 0xFFFF
"""Maximum number of backends per Service and IP family. Maglev tables index them in 16 bits."""
HOST_PORT_IDS: Final = 0xFFFF_0000
"""Base of the IDs for host ports, which is above the IDs of all Services. A pod's host ports use
this value plus the pod's endpoint ID.
"""
HEALTH_PORT_ID: Final = HOST_PORT_IDS
"""ID of the health endpoint's host port. No pod has the endpoint ID 0."""
RESOLVER_ID: Final = HOST_PORT_IDS - 1
"""ID of the redirect from port 53 to the node's resolver. It is never given to a Service."""
AGENT_IDS: Final = frozenset({HEALTH_PORT_ID, RESOLVER_ID})
ZONE_LABEL: Final = "topology.kubernetes.io/zone"
NODE_CLASS: Final = "io.cilium/node"
"""The ``loadBalancerClass`` of the Services whose LoadBalancer addresses are those of nodes."""


class NodeIpam(StrEnum):
    """The LoadBalancers that get the addresses of nodes."""

    DISABLED = "disabled"
    ENABLED = "enabled"
    """Those of the class ``io.cilium/node``."""
    DEFAULT = "default"
    """Also those without a class."""


class ServiceType(StrEnum):
    """Type of a service. Each type also has the frontends of the types before it."""

    CLUSTER_IP = "ClusterIP"
    NODE_PORT = "NodePort"
    LOAD_BALANCER = "LoadBalancer"


class Algorithm(StrEnum):
    """Algorithm that selects the backend for a new flow. All algorithms respect weights."""

    RANDOM = "random"
    MAGLEV = "maglev"
    LEAST_LOADED = "least-loaded"


class Forwarding(StrEnum):
    """How the node at which a client arrives forwards to a backend on another node."""

    SNAT = "snat"
    DSR = "dsr"
    HYBRID = "hybrid"
    """DSR for TCP, SNAT for UDP."""


class Preference(StrEnum):
    """Backends that a node prefers if there are any (``trafficDistribution``)."""

    NONE = ""
    SAME_ZONE = "PreferSameZone"
    SAME_NODE = "PreferSameNode"


class Affinity(StrEnum):
    """Clusters whose backends a global service prefers if there are any."""

    NONE = "none"
    LOCAL = "local"
    REMOTE = "remote"


class BackendState(StrEnum):
    """Whether a backend accepts new flows. Existing connections continue in every state."""

    ACTIVE = "active"
    TERMINATING = "terminating"
    """The backend gets new flows only if no backend is active."""
    UNREADY = "unready"
    """The backend's endpoint reports that it is not serving."""
    MAINTENANCE = "maintenance"
    QUARANTINED = "quarantined"
    """The backend fails its health checks. UDP flows move away, because they would not notice."""


class HealthCheck(Row, frozen=True):
    """Active health check for each backend of a service."""

    path: str = ""
    """Path for an HTTP GET that must return 2xx or 3xx; if empty, a TCP connect is enough."""
    port: int = 0
    """Port to check; 0 means the backend's port for the service's first TCP port."""
    interval_seconds: float = 2.0
    timeout_seconds: float = 1.0
    rise: int = 2
    fall: int = 3


class Balancing(Row, frozen=True):
    """Load-balancing options that apply to all ports of a service."""

    algorithm: Algorithm = Algorithm.RANDOM
    maglev_size: int = 16_381
    affinity_seconds: int = 0
    """Session affinity timeout, counted from the client's latest new flow; 0 turns affinity off."""
    source_ranges: tuple[str, ...] = ()
    """The networks of the external clients that may use the Service; empty means all."""
    denies_ranges: bool = False
    """The source ranges are a deny list instead of an allow list."""
    internal_local: bool = False
    """Clients in the cluster use only their node's backends (``internalTrafficPolicy: Local``)."""
    external_local: bool = False
    """External clients use only the backends of the node at which they arrive
    (``externalTrafficPolicy: Local``).
    """
    preference: Preference = Preference.NONE
    rejects: bool = True
    """Without a backend, reply with a TCP reset or an ICMP error. If false, drop silently."""
    forwarding: Forwarding = Forwarding.SNAT
    check: HealthCheck | None = None
    is_global: bool = False
    """The service also uses backends that remote clusters share under its namespace and name."""
    is_shared: bool = True
    """If the service is global, its backends are exported to remote clusters."""
    cluster_affinity: Affinity = Affinity.NONE
    clusters: tuple[str, ...] = ()
    """If the service is global, the remote clusters whose backends it uses; empty means all."""


class ServicePort(Row, frozen=True):
    """A port of a service. Port numbers are in host byte order, and 0 means none."""

    name: str
    protocol: int
    """IP protocol number: 6, 17 or 132."""
    port: int
    target: int | str = 0
    """Port on the selected pods, by number or name; 0 means the same as ``port``."""
    node_port: int = 0
    host_port: int = 0
    """Port served on each node that has a backend. It leads only to that node's own backends."""


class Service(Row, frozen=True):
    """A service with its allocations. Writer: loadbalancer. Key: ``namespace/name``."""

    id: int
    """ID in the BPF maps: 32 bits, non-zero, unique, and constant for the service's lifetime."""
    generation: int
    """Changes whenever the service's ports or IP families change, and possibly more often."""
    type: ServiceType
    ports: tuple[ServicePort, ...]
    cluster_ips: tuple[str, ...]
    """One address per IP family; empty for a headless service, which has no frontend."""
    has_backends: bool = False
    balancing: Balancing = Balancing()
    external_ips: tuple[str, ...] = ()
    balancer_ips: tuple[str, ...] = ()
    announced_ips: tuple[str, ...] = ()
    """The service's addresses from pools with ``announce``, which need no L2 policy."""
    health_port: int = 0
    """The Service's ``healthCheckNodePort``; 0 if it has none."""
    pending: str = ""
    """Why the service has no LoadBalancer address yet."""
    is_imported: bool = False
    """The service comes from Kubernetes."""
    labels: tuple[tuple[str, str], ...] = ()
    """Labels for L2 and BGP selectors; empty if no address of the Service can be announced."""
    balancer_class: str = ""
    """The ``loadBalancerClass``; empty if the Service has no LoadBalancer or external addresses."""
    redirects: tuple[Redirect, ...] = ()
    """Local redirect policies for the Service. A policy with an ``addressMatcher`` has a row of its
    own, which lists only that policy.
    """
    gateway_nodes: tuple[str, ...] = ()
    """The nodes whose agents must run a replica of the gateway that has this Service."""
    gateway_labels: tuple[str, ...] = ()
    """Security labels of those replicas; empty unless the loadbalancer made the Service."""
    outside_dns_ips: tuple[str, ...] = ()
    """The ``external_ips`` at which port 53 serves only clients outside the cluster."""
    offers_cluster_ips: bool = False
    """Some BGP advertisement lists ``ClusterIP``, so the row has the labels for its selector."""
    outside_ips: tuple[str, ...] = ()
    """The external and LoadBalancer addresses that serve only clients outside the cluster."""
    guards_node_ports: bool = False
    """The source ranges also apply to the NodePorts and host ports, because no third-party load
    balancer sends its own traffic there.
    """

    @property
    def is_on_nodes(self) -> bool:
        """Whether the LoadBalancer addresses belong to nodes, which keep their other ports."""
        return self.balancer_class == NODE_CLASS

    @property
    def exclusive_ips(self) -> tuple[str, ...]:
        """The LoadBalancer addresses that only Services use."""
        return () if self.is_on_nodes else self.balancer_ips

    @property
    def reserved_ips(self) -> tuple[str, ...]:
        """The addresses at whose unused ports nodes drop the traffic of pods."""
        return self.cluster_ips + tuple(each for each in self.exclusive_ips if each not in self.outside_ips)

    def is_outside_only(self, address: str, port: int) -> bool:
        """Return True if nodes do not translate an address and port for pods and for themselves."""
        return address in self.outside_ips or (port == _DNS_PORT and address in self.outside_dns_ips)


class BackendKey(Row, frozen=True):
    """Key of a backend in the cluster."""

    service: str
    address: str
    ports: tuple[int, ...]
    """The backend's port for each service port, in order; 0 if it does not serve that port."""


class Backend(Row, frozen=True):
    """One address that serves a service. Writer: loadbalancer."""

    generation: int
    """Generation of the service to which the backend's ports correspond."""
    state: BackendState = BackendState.ACTIVE
    weight: int = DEFAULT_WEIGHT
    """Relative share of new flows, up to 65535; 0 means no new flows."""
    node: str = ""
    """Node that runs the backend; empty if the backend is outside the cluster."""
    zone: str = ""
    pod: str = ""
    """Name of the backend's pod, for display."""
    for_zones: tuple[str, ...] = ()
    """Topology hints. They apply only if all active backends have hints."""
    for_nodes: tuple[str, ...] = ()
    checker: str = ""
    """Node that checks the backend's health; empty if no node does."""
    cluster: str = ""
    """Remote cluster that shares the backend; empty for a local backend."""
    is_leaving: bool = False
    """With ``externalTrafficPolicy: Local``: the backend is terminating, or its node is drained.
    The node that takes over the Service's address relays the open connections to it.
    """


def is_whole(service: Service, backends: Collection[Backend]) -> bool:
    """Return True if the backends are consistent with the service's row."""
    return service.has_backends == bool(backends) and all(each.generation == service.generation for each in backends)


def shard_of(service: str) -> str:
    """Return the shard of a service and its backends."""
    return str(zlib.crc32(service.encode()) % SHARDS)


SERVICES: Final = Table("services", "loadbalancer", str, Service, shard_of, Readers.ALL_AGENTS)
"""Services by ``namespace/name``, in 16 shards."""
BACKENDS: Final = Table(
    "backends", "loadbalancer", BackendKey, Backend, lambda key: shard_of(key.service), Readers.ALL_AGENTS
)
"""The Services' backends, each in the shard of its Service."""
