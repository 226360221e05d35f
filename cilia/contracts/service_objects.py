"""Services and other load-balancing objects after parsing, before addresses are allocated.

Addresses and networks are in canonical text form. A selector is a string that
:class:`~.label_selectors.LabelSelector` can parse.
"""

from typing import ClassVar

from cilia.contracts.announcement_objects import AnnouncementSpec
from cilia.contracts.messages import Message
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.services import DEFAULT_WEIGHT, BackendState, Balancing, ServicePort, ServiceType
from cilia.contracts.specs import Spec


class ListedBackend(Message, frozen=True, omit_defaults=True):
    """A backend that is listed explicitly by its address."""

    address: str
    port: int = 0
    """Backend port for all service ports; 0 uses the slice's ports or the service's targets."""
    state: BackendState = BackendState.ACTIVE
    weight: int = DEFAULT_WEIGHT
    node: str = ""
    """If empty, the node that owns the address or its block is used, if there is one."""
    zone: str = ""
    pod: str = ""
    for_zones: tuple[str, ...] = ()
    for_nodes: tuple[str, ...] = ()


class ServiceSpec(Spec, frozen=True, kw_only=True):
    """``v1 Service``. It holds the requested addresses and NodePorts; the rest are allocated."""

    kind: ClassVar[str] = "Service"
    ports: tuple[ServicePort, ...]
    type: ServiceType = ServiceType.CLUSTER_IP
    labels: dict[str, str] = {}
    selector: dict[str, str] = {}
    """Labels that select the backend pods in the service's namespace; empty selects no pods."""
    backends: tuple[ListedBackend, ...] = ()
    """Explicitly listed backends (``spec.backends``, an extension that Kubernetes lacks)."""
    families: tuple[int, ...] = ()
    """IP families, 4 and 6, with the primary first; empty means the cluster's first family."""
    prefers_dual_stack: bool = False
    """The service also gets the other IP family if the cluster has it."""
    is_headless: bool = False
    cluster_ips: tuple[str, ...] = ()
    external_ips: tuple[str, ...] = ()
    balancer_ips: tuple[str, ...] = ()
    former_ips: tuple[str, ...] = ()
    """Addresses in the service's Kubernetes status. It gets them back if they are free."""
    balancer_class: str = ""
    """``io.cilium/node``, or the class of a third-party load balancer that assigns the address."""
    pool: str = ""
    sharing_key: str = ""
    sharing_namespaces: tuple[str, ...] = ()
    """Other namespaces whose services may share this service's address; ``*`` means all."""
    allocates_node_ports: bool = True
    health_port: int = 0
    balancing: Balancing = Balancing()
    node_selector: str = ""
    """Selects the nodes whose addresses node IPAM may give to the service; empty selects all."""


class SliceSpec(Spec, frozen=True, kw_only=True):
    """``discovery.k8s.io/v1 EndpointSlice``: backends of a service in the same namespace."""

    kind: ClassVar[str] = "EndpointSlice"
    service: str
    """Name of the service, which does not have to exist yet."""
    ports: dict[str, int] = {}
    """Name of a service port -> port on the backends."""
    backends: tuple[ListedBackend, ...] = ()


class PoolSpec(Spec, frozen=True, kw_only=True):
    """A parsed ``cilium.io/v2`` CiliumLoadBalancerIPPool: addresses for LoadBalancer Services."""

    kind: ClassVar[str] = "CiliumLoadBalancerIPPool"
    ranges: tuple[tuple[str, str], ...]
    """First and last address of each block."""
    selector: str = ""
    """Selects services by label and ``io.kubernetes.service.{name,namespace}``; empty means all."""
    is_disabled: bool = False
    announces: bool = False
    """A node replies to ARP and neighbour discovery for pool addresses (``spec.announce``)."""


AnySpec = ServiceSpec | SliceSpec | PoolSpec | AnnouncementSpec | PodPoolSpec | RedirectSpec


class ServiceObject(Message, frozen=True):
    """An object as it is stored, under ``<root>/services/<kind>/<namespace>/<name>``."""

    spec: AnySpec
    document: str
    """The object as JSON, as it was accepted."""
    author: str = ""
    applied_ns: int = 0
    """Unix time in ns."""
