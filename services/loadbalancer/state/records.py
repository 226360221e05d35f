"""Records below ``<root>/loadbalancer/``, in JSON; others read only ``Allocation.service``."""

from collections.abc import Iterator
from socket import IPPROTO_TCP
from typing import Final, NamedTuple

from msgspec import Struct

from cilia.contracts.keys import Keys
from cilia.contracts.services import BackendState, Service

NODES: Final = "the nodes"
"""Place of node ports, host ports and health ports."""
IDS: Final = "ids"


class OwnKeys(Keys):
    """Keys of a cluster, with those of these records."""

    def __init__(self, cluster: str) -> None:
        super().__init__(cluster)
        self.head = self.loadbalancer + "head"
        self.precedence = self.loadbalancer + "precedence"
        self.marks = self.loadbalancer + "marks/"

    def mark(self, service: str, tag: str) -> str:
        """Key of a backend's mark."""
        return f"{self.marks}{service}/{tag}"


class Head(Struct, frozen=True):
    """Newest change. Each change replaces the head that it was planned on, or isn't made: so
    nothing is allocated twice, whatever replicas believe.
    """

    accepted_ns: int = 0
    cursors: dict[str, int] = {}
    """Name of a range -> offset at which the search for a free number goes on."""


class Mark(Struct, frozen=True, omit_defaults=True):
    """Word of a person or a checker about a backend."""

    state: BackendState = BackendState.ACTIVE
    weight: int | None = None


class Claim(NamedTuple):
    """Something that a service holds: an address as a whole, or a number at a place."""

    place: str
    number: int = 0
    protocol: int = 0


class Sharing(Struct, frozen=True):
    """Terms on which a service shares its LoadBalancer addresses."""

    key: str
    namespaces: tuple[str, ...]
    local_pods: str
    """Pods whose nodes alone serve it; empty: all nodes do."""

    @property
    def claim(self) -> Claim:
        """Claim by which the services of one key find each other."""
        return Claim(f"key {self.key}")


class Allocation(Struct, frozen=True, omit_defaults=True):
    """A service's row, but for what follows from backends and pools."""

    service: Service
    sharing: Sharing | None = None

    def claims(self) -> Iterator[Claim]:
        """Yield all that it holds."""
        service = self.service
        public = (*service.balancer_ips, *service.external_ips)
        yield Claim(IDS, service.id)
        yield from map(Claim, (*service.cluster_ips, *public))
        for port in service.ports:
            yield from (Claim(address, port.port, port.protocol) for address in public)
            yield from (Claim(NODES, number, port.protocol) for number in (port.node_port, port.host_port) if number)
        if service.health_port:
            yield Claim(NODES, service.health_port, IPPROTO_TCP)
        if self.sharing:
            yield self.sharing.claim
