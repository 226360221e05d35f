"""Objects of load balancing as users apply them: read, checked, and with nothing allocated yet.

Addresses and networks are in their canonical text. A selector is a text that
:class:`~.label_selectors.LabelSelector` reads.
"""

from typing import ClassVar

from cilia.contracts.messages import Message
from cilia.contracts.services import DEFAULT_WEIGHT, BackendState, Balancing, ServicePort, ServiceType


class Spec(Message, frozen=True, kw_only=True, tag=True, tag_field="spec", omit_defaults=True):
    """Base of the objects."""

    kind: ClassVar[str]
    name: str
    namespace: str = ""
    is_imported: bool = False
    """It comes from Kubernetes, which allocates ClusterIPs and node ports, and lists all backends
    in slices.
    """

    @property
    def key(self) -> str:
        """``<kind>/<namespace>/<name>``; a pool has no namespace."""
        return f"{self.kind}/{self.namespace}/{self.name}"


class ListedBackend(Message, frozen=True, omit_defaults=True):
    """Backend that is named by its address."""

    address: str
    port: int = 0
    """Its port for all of the service's; 0: as the slice, or the service's targets, say."""
    state: BackendState = BackendState.ACTIVE
    weight: int = DEFAULT_WEIGHT
    node: str = ""
    """Empty: the node that has the address or its block, if one has."""
    zone: str = ""
    pod: str = ""
    for_zones: tuple[str, ...] = ()
    for_nodes: tuple[str, ...] = ()


class ServiceSpec(Spec, frozen=True, kw_only=True):
    """``v1 Service``. Addresses and node ports are those asked for; the rest is allocated."""

    kind: ClassVar[str] = "Service"
    ports: tuple[ServicePort, ...]
    type: ServiceType = ServiceType.CLUSTER_IP
    labels: dict[str, str] = {}
    selector: dict[str, str] = {}
    """Labels of the pods of its namespace that are its backends; empty: none are."""
    backends: tuple[ListedBackend, ...] = ()
    """Backends listed by hand (``spec.backends``, which Kubernetes hasn't)."""
    families: tuple[int, ...] = ()
    """4 and 6, the primary first; empty: the cluster's first."""
    prefers_dual_stack: bool = False
    """It gets the other family too, if the cluster has it."""
    is_headless: bool = False
    cluster_ips: tuple[str, ...] = ()
    external_ips: tuple[str, ...] = ()
    balancer_ips: tuple[str, ...] = ()
    former_ips: tuple[str, ...] = ()
    """Addresses that its status in Kubernetes names: it gets them again, if they are free."""
    balancer_class: str = ""
    """Another balancer than ours, which gives it its address."""
    pool: str = ""
    sharing_key: str = ""
    sharing_namespaces: tuple[str, ...] = ()
    """Other namespaces with whose services it shares an address; ``*``: all."""
    allocates_node_ports: bool = True
    health_port: int = 0
    balancing: Balancing = Balancing()


class SliceSpec(Spec, frozen=True, kw_only=True):
    """``discovery.k8s.io/v1 EndpointSlice``: backends of a service of its namespace."""

    kind: ClassVar[str] = "EndpointSlice"
    service: str
    """Name of the service, which needn't be there yet."""
    ports: dict[str, int] = {}
    """Name of a port of the service -> the backends' port."""
    backends: tuple[ListedBackend, ...] = ()


class PoolSpec(Spec, frozen=True, kw_only=True):
    """``cilium.io/v2 CiliumLoadBalancerIPPool``."""

    kind: ClassVar[str] = "CiliumLoadBalancerIPPool"
    ranges: tuple[tuple[str, str], ...]
    """First and last address of each block."""
    selector: str = ""
    """Its services, by labels and ``io.kubernetes.service.{name,namespace}``; empty: all."""
    is_disabled: bool = False
    announces: bool = False
    """A node answers ARP and neighbour discovery for its addresses (``spec.announce``)."""


AnySpec = ServiceSpec | SliceSpec | PoolSpec


class ServiceObject(Message, frozen=True):
    """An object as it is stored, under ``<root>/services/<kind>/<namespace>/<name>``."""

    spec: AnySpec
    document: str
    """The object as JSON, as it was accepted."""
    author: str = ""
    applied_ns: int = 0
    """Unix time in ns."""
