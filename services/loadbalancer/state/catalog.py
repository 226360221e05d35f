"""Indexes the objects that users have applied, and their allocations."""

from collections.abc import Iterable
from typing import NamedTuple

from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import PoolSpec, ServiceObject, ServiceSpec, SliceSpec
from cilia.net.spans import Span, number_of
from services.loadbalancer.state.index import Index, assign
from services.loadbalancer.state.records import Allocation, Claim, Mark


def service_of(spec: ServiceSpec | SliceSpec) -> str:
    """Return the service that an object is, or is a part of, as ``namespace/name``."""
    return f"{spec.namespace}/{spec.service if isinstance(spec, SliceSpec) else spec.name}"


def key_of(service: str) -> str:
    """Return the key of a service's object."""
    return f"{ServiceSpec.kind}/{service}"


class BalancerPool(NamedTuple):
    """Pool of LoadBalancer addresses."""

    spec: PoolSpec
    spans: tuple[Span, ...]
    selector: LabelSelector

    @classmethod
    def of(cls, spec: PoolSpec) -> "BalancerPool":
        """Read a pool's ranges and selector."""
        spans = tuple(Span(number_of(first), number_of(last)) for first, last in spec.ranges)
        return cls(spec, spans, LabelSelector.parse(spec.selector) if spec.selector else LabelSelector())

    def has(self, address: str) -> bool:
        """Tell whether an address is one of its own."""
        number = number_of(address)
        return any(span.has(number) for span in self.spans)

    def selects(self, spec: ServiceSpec) -> bool:
        """Tell whether it is meant for a service, whose labels can't pass for its names."""
        names = {"io.kubernetes.service.name": spec.name, "io.kubernetes.service.namespace": spec.namespace}
        return self.selector.selects(f"k8s:{key}={value}" for key, value in (spec.labels | names).items())


def pool_with(pools: Iterable[BalancerPool], address: str) -> BalancerPool | None:
    """Return the pool that an address is of."""
    return next((pool for pool in pools if pool.has(address)), None)


class Catalog:
    """Objects by key, and the rest by service.

    Attributes:
        damaged: Keys of objects that can't be read; they can be replaced and deleted.
        redirects: Local redirect policies, by the name of the row that carries them.
        address_redirects: The policies with an address, by the name of their own row.
        holders: Services that hold something.
        public: Allocations with addresses that may be of a pool.
        marks: Marks by tag, with the revisions that wrote them.
    """

    def __init__(self) -> None:
        self.objects: dict[str, ServiceObject] = {}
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
        self.marks = Index[str, str, tuple[Mark, int]]()

    def set_object(self, key: str, new: ServiceObject | None) -> list[str]:
        """Take an object's change; return the services whose backends it concerns."""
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
        assign(self.objects, key, new)
        return concerned

    def set_allocation(self, name: str, new: Allocation | None) -> None:
        """Take an allocation's change."""
        if name in self.allocations:
            for claim in self.allocations[name].claims():
                assign(self.holders, claim, tuple(each for each in self.holders.get(claim, ()) if each != name) or None)
        for claim in set(new.claims()) if new else ():
            self.holders[claim] = (*self.holders.get(claim, ()), name)
        assign(self.allocations, name, new)
        assign(self.public, name, new if new and new.service.balancer_ips + new.service.external_ips else None)
        assign(self.pending, name, new if new and new.service.pending else None)
