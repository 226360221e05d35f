"""Tables of load balancing: services and their backends, as every node hears them.

The two travel apart. A service's backends are in one shard and change at once; they go with the
service's row if :func:`is_whole` says so, and until then a node keeps what it has.
"""

import zlib
from collections.abc import Collection
from enum import StrEnum
from typing import Final

from cilia.contracts.tables import Row, Table

SHARDS: Final = 16
NODE_PORTS: Final = range(30_000, 32_768)
MAGLEV_SIZES: Final = (251, 509, 1021, 2039, 4093, 8191, 16_381, 32_749, 65_521, 131_071)
DEFAULT_WEIGHT: Final = 100
MOST_BACKENDS: Final = 0xFFFF
"""Backends of one service in one family; Maglev's tables number them in 16 bits."""
HOST_PORT_IDS: Final = 0xFFFF_0000
"""First id that no service gets: nodes add an endpoint's to it, for that pod's host ports."""
ZONE_LABEL: Final = "topology.kubernetes.io/zone"


class ServiceType(StrEnum):
    """Reach of a service; each has the frontends of those before it, too."""

    CLUSTER_IP = "ClusterIP"
    NODE_PORT = "NodePort"
    LOAD_BALANCER = "LoadBalancer"


class Algorithm(StrEnum):
    """Way in which a new flow gets its backend; all of them respect weights."""

    RANDOM = "random"
    MAGLEV = "maglev"
    LEAST_LOADED = "least-loaded"


class Forwarding(StrEnum):
    """Way from the node at which a client arrives to a backend on another."""

    SNAT = "snat"
    DSR = "dsr"
    HYBRID = "hybrid"
    """DSR for TCP, SNAT for UDP."""


class Preference(StrEnum):
    """Backends that a node prefers while there are such (``trafficDistribution``)."""

    NONE = ""
    SAME_ZONE = "PreferSameZone"
    SAME_NODE = "PreferSameNode"


class Affinity(StrEnum):
    """Clusters whose backends a global service prefers while there are such."""

    NONE = "none"
    LOCAL = "local"
    REMOTE = "remote"


class BackendState(StrEnum):
    """Fitness of a backend for new flows; connections go on in each state."""

    ACTIVE = "active"
    TERMINATING = "terminating"
    """New flows come only if no backend is active."""
    UNREADY = "unready"
    """Its endpoint says that it doesn't serve."""
    MAINTENANCE = "maintenance"
    QUARANTINED = "quarantined"
    """It fails its checks; flows of UDP, which would never notice, move on."""


class HealthCheck(Row, frozen=True):
    """Active check of each backend of a service."""

    path: str = ""
    """Path of an HTTP GET that must be answered 2xx or 3xx; empty: a TCP connection will do."""
    port: int = 0
    """0: the backend's own for the service's first port of TCP."""
    interval_seconds: float = 2.0
    timeout_seconds: float = 1.0
    rise: int = 2
    fall: int = 3


class Balancing(Row, frozen=True):
    """Choices of a service that hold for all its ports."""

    algorithm: Algorithm = Algorithm.RANDOM
    maglev_size: int = 16_381
    affinity_seconds: int = 0
    """Time after a client's latest new flow in which its next gets the same backend; 0: none."""
    source_ranges: tuple[str, ...] = ()
    """Networks outside that may use its LoadBalancer and external addresses; empty: all."""
    denies_ranges: bool = False
    """The source ranges are those that may not."""
    internal_local: bool = False
    """``internalTrafficPolicy: Local``."""
    external_local: bool = False
    """``externalTrafficPolicy: Local``."""
    preference: Preference = Preference.NONE
    rejects: bool = True
    """Clients get a reset or an ICMP error if there is no backend; false: no answer."""
    forwarding: Forwarding = Forwarding.SNAT
    check: HealthCheck | None = None
    is_global: bool = False
    """It also has the backends that remote clusters share under its namespace and name."""
    is_shared: bool = True
    """Remote clusters get its backends, if it is global."""
    cluster_affinity: Affinity = Affinity.NONE
    clusters: tuple[str, ...] = ()
    """Remote clusters whose backends it takes, if it is global; empty: all."""


class ServicePort(Row, frozen=True):
    """Port of a service; numbers are in host order, and 0 is none."""

    name: str
    protocol: int
    """IP protocol number: 6 or 17."""
    port: int
    target: int | str = 0
    """Port of selected pods, by number or name; 0: the same as ``port``."""
    node_port: int = 0
    host_port: int = 0
    """Port of those nodes that have a backend, which leads to their own alone."""


class Service(Row, frozen=True):
    """A service with what was allocated to it. Writer: loadbalancer. Key: ``namespace/name``."""

    id: int
    """Number in the maps: 32 bits, not 0, no other service's, and the same for all its life."""
    generation: int
    """Number that changes at least when its ports or families do."""
    type: ServiceType
    ports: tuple[ServicePort, ...]
    cluster_ips: tuple[str, ...]
    """One address for each of its families; none: it is headless, and has no frontend."""
    has_backends: bool = False
    balancing: Balancing = Balancing()
    external_ips: tuple[str, ...] = ()
    balancer_ips: tuple[str, ...] = ()
    announced_ips: tuple[str, ...] = ()
    """Those of its addresses for which one node answers ARP and neighbour discovery."""
    health_port: int = 0
    """``healthCheckNodePort``."""
    pending: str = ""
    """Reason why it lacks a LoadBalancer address."""
    is_imported: bool = False
    """It comes from Kubernetes."""


class BackendKey(Row, frozen=True):
    """Key of a backend in the cluster."""

    service: str
    address: str
    ports: tuple[int, ...]
    """Its port for each of the service's, in their order; 0: it doesn't serve that one."""


class Backend(Row, frozen=True):
    """One address that serves a service. Writer: loadbalancer."""

    generation: int
    """Generation of the service that its ports go with."""
    state: BackendState = BackendState.ACTIVE
    weight: int = DEFAULT_WEIGHT
    """Share of new flows, up to 65535; 0: none."""
    node: str = ""
    """Empty: it is outside of the cluster."""
    zone: str = ""
    pod: str = ""
    """Name of its pod, for people."""
    for_zones: tuple[str, ...] = ()
    """Topology hints, which count where all active backends have some."""
    for_nodes: tuple[str, ...] = ()
    checker: str = ""
    """Node that checks its health; empty: none does."""
    cluster: str = ""
    """Remote cluster that shares it; empty: it is ours."""


def is_whole(service: Service, backends: Collection[Backend]) -> bool:
    """Tell whether backends are those that go with a service's row."""
    return service.has_backends == bool(backends) and all(each.generation == service.generation for each in backends)


def shard_of(service: str) -> str:
    """Return the shard of a service and its backends."""
    return str(zlib.crc32(service.encode()) % SHARDS)


SERVICES: Final = Table[str, Service]("services", "loadbalancer", str, Service, shard_of)
BACKENDS: Final = Table[BackendKey, Backend](
    "backends", "loadbalancer", BackendKey, Backend, lambda key: shard_of(key.service)
)
