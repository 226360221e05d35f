"""What a Service holds. The loadbalancer stores these records in etcd, as JSON."""

from collections.abc import Iterator
from socket import IPPROTO_TCP
from typing import Final, NamedTuple

from msgspec import Struct

from cilia.contracts.services import BackendState, Service

NODES: Final = "the nodes"
"""The ``Claim.place`` of node ports, host ports and health check ports."""
IDS: Final = "ids"


class Mark(Struct, frozen=True, omit_defaults=True):
    """An override of a backend's state or weight, set by a user or by a health check."""

    state: BackendState = BackendState.ACTIVE
    weight: int | None = None


class Claim(NamedTuple):
    """A resource that a Service holds: an address, a port on an address or on the nodes, or an
    ID.
    """

    place: str
    number: int = 0
    protocol: int = 0


class SharingTerms(Struct, frozen=True):
    """Terms on which a Service shares its LoadBalancer addresses."""

    key: str
    namespaces: tuple[str, ...]
    local_pods: str
    """Identifies the selected pods if externalTrafficPolicy is Local; otherwise empty."""

    @property
    def claim(self) -> Claim:
        """The claim that indexes all Services with this sharing key."""
        return Claim(f"key {self.key}")


class Allocation(Struct, frozen=True, omit_defaults=True):
    """A Service's row, without the fields that are derived from backends and pools."""

    service: Service
    sharing: SharingTerms | None = None

    def claims(self) -> Iterator[Claim]:
        """Yield the claims for the Service's ID, addresses, ports and sharing key."""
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
