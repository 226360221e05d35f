"""Defines the JSON records that the loadbalancer stores in etcd, under ``<root>/loadbalancer/``.

Other components read only ``Allocation.service``.
"""

from collections.abc import Iterator
from socket import IPPROTO_TCP
from typing import Final, NamedTuple

from msgspec import Struct

from cilia.contracts.gateway_secrets import access_keys
from cilia.contracts.keys import Keys
from cilia.contracts.services import BackendState, Service

NODES: Final = "the nodes"
"""The ``Claim.place`` of node ports, host ports and health check ports."""
IDS: Final = "ids"


class LoadBalancerKeys(Keys):
    """The cluster's etcd keys, extended by the loadbalancer's private keys."""

    def __init__(self, cluster: str) -> None:
        super().__init__(cluster)
        self.head = self.loadbalancer + "head"
        self.precedence = self.loadbalancer + "precedence"
        self.announced = self.loadbalancer + "announced"
        self.marks = self.loadbalancer + "marks/"
        self.gateway_reports = self.loadbalancer + "gateway-reports/"
        self.gateway_settings = self.loadbalancer + "gateway-settings"
        self.gateway_records = self.gateway_reports, self.gateway_settings, access_keys(self)

    def mark(self, service: str, tag: str) -> str:
        """Key of a backend's mark."""
        return f"{self.marks}{service}/{tag}"


class LatestChange(Struct, frozen=True):
    """The record of the latest change.

    A change commits only if it replaces the head on which it was planned. Nothing is therefore
    allocated twice, even if a replica's cache is stale.
    """

    accepted_ns: int = 0
    cursors: dict[str, int] = {}
    """For each range, the offset at which the search for a free number continues."""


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
