"""Indexes the stored Services and related objects, and the addresses and ports allocated to
them.
"""

from collections.abc import Iterable
from typing import NamedTuple

from cilia.contracts.kinds import kind_of
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import PoolSpec, ServiceObject, ServiceSpec, SliceSpec
from cilia.model.allocation.index import Index, assign
from cilia.model.allocation.records import Allocation, Claim, Mark
from cilia.runtime.net.spans import Span, ip_to_int


def service_of(spec: ServiceSpec | SliceSpec) -> str:
    """Return the ``namespace/name`` of a Service, or of the Service that owns an EndpointSlice."""
    return f"{spec.namespace}/{spec.service if isinstance(spec, SliceSpec) else spec.name}"


def key_of(service: str) -> str:
    """Return the key of a Service's object."""
    return f"{ServiceSpec.kind}/{service}"


class BalancerPool(NamedTuple):
    """Pool of LoadBalancer addresses."""

    spec: PoolSpec
    spans: tuple[Span, ...]
    selector: LabelSelector

    @classmethod
    def of(cls, spec: PoolSpec) -> "BalancerPool":
        """Read a pool's ranges and selector."""
        spans = tuple(Span(ip_to_int(first), ip_to_int(last)) for first, last in spec.ranges)
        return cls(spec, spans, LabelSelector.parse(spec.selector) if spec.selector else LabelSelector())

    def has(self, address: str) -> bool:
        """Return True if the pool contains an address."""
        number = ip_to_int(address)
        return any(span.has(number) for span in self.spans)

    def selects(self, spec: ServiceSpec) -> bool:
        """Return True if the pool selects a Service. Labels cannot fake its name or namespace."""
        names = {"io.kubernetes.service.name": spec.name, "io.kubernetes.service.namespace": spec.namespace}
        return self.selector.selects(f"k8s:{key}={value}" for key, value in (spec.labels | names).items())


def pool_with(pools: Iterable[BalancerPool], address: str) -> BalancerPool | None:
    """Return the pool that contains an address, if any."""
    return next((pool for pool in pools if pool.has(address)), None)


class Catalog:
    """The stored objects by key, and indexes of them by Service.

    Attributes:
        kinds: The number of objects of each stored kind.
        damaged: Keys of objects that cannot be decoded. They can still be replaced or deleted.
        redirects: Local redirect policies, by the name of the row that carries them.
        address_redirects: The policies with an address, by the name of their own row.
        holders: The Services that hold each claim.
        public: Allocations that have LoadBalancer or external addresses.
        on_nodes: Allocations that node IPAM is responsible for.
        marks: Backend overrides by Service and tag, with the revisions that wrote them.
    """

    def __init__(self) -> None:
        self.objects: dict[str, ServiceObject] = {}
        self.kinds: dict[str, int] = {}
        self.damaged: set[str] = set()
        self.specs: dict[str, ServiceSpec] = {}
        self.slices = Index[str, str, SliceSpec]()
        self.pools: dict[str, BalancerPool] = {}
        self.pod_pools: dict[str, PodPoolSpec] = {}
        self.redirects = Index[str, str, RedirectSpec]()
        self.address_redirects: dict[str, RedirectSpec] = {}
        self.allocations: dict[str, Allocation] = {}
        self.holders: dict[Claim, tuple[str, ...]] = {}
        self.public: dict[str, Allocation] = {}
        self.pending: dict[str, Allocation] = {}
        self.on_nodes: dict[str, Allocation] = {}
        self.marks = Index[str, str, tuple[Mark, int]]()

    def set_object(self, key: str, new: ServiceObject | None) -> list[str]:
        """Store or delete (None) an object; return the Services whose backends are affected."""
        concerned = [key.removeprefix(key_of(""))] if key.startswith(key_of("")) else []
        for each, is_there in ((self.objects.get(key), False), (new, True)):
            match each and each.spec:
                case PoolSpec() as pool:
                    assign(self.pools, pool.name, BalancerPool.of(pool) if is_there else None)
                case ServiceSpec() as spec:
                    assign(self.specs, service_of(spec), spec if is_there else None)
                case SliceSpec() as part:
                    self.slices.set(service_of(part), key, part if is_there else None)
                    concerned.append(service_of(part))
                case PodPoolSpec() as of_pods:
                    assign(self.pod_pools, of_pods.name, of_pods if is_there else None)
                case RedirectSpec() as policy:
                    self.redirects.set(policy.row_name, key, policy if is_there else None)
                    assign(self.address_redirects, policy.row_name, policy if is_there and policy.address else None)
                    concerned.append(policy.row_name)
        count = self.kinds.get(kind_of(key), 0) + (new is not None) - (key in self.objects)
        assign(self.kinds, kind_of(key), count or None)
        assign(self.objects, key, new)
        return concerned

    def set_allocation(self, name: str, new: Allocation | None) -> None:
        """Store or delete (None) a Service's allocation."""
        if name in self.allocations:
            for claim in self.allocations[name].claims():
                assign(self.holders, claim, tuple(each for each in self.holders.get(claim, ()) if each != name) or None)
        for claim in set(new.claims()) if new else ():
            self.holders[claim] = (*self.holders.get(claim, ()), name)
        assign(self.allocations, name, new)
        assign(self.public, name, new if new and new.service.balancer_ips + new.service.external_ips else None)
        assign(self.on_nodes, name, new if new and new.service.is_on_nodes else None)
        assign(self.pending, name, new if new and new.service.pending else None)
