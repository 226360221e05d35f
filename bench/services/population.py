"""Generates numbered ClusterIP Services, identical for Cilia and for the kube-proxy baselines."""

from collections.abc import Iterable
from ipaddress import IPv4Address
from socket import IPPROTO_TCP
from typing import Final, NamedTuple

from cilia.contracts.services import ServicePort, ServiceType
from laboratory.balancing.manifests import NAMESPACE, Manifest, service
from laboratory.service_maps import service_view
from services.agent.core.balancer.directory import ServiceView

PORT: Final = 20_100
"""Port of frontends and backends; traffic without a service has another."""
FIRST_FRONTEND: Final = IPv4Address("10.96.1.0")
FIRST_BACKEND: Final = IPv4Address("100.64.0.0")
MAX_BACKENDS: Final = 16


class Numbered(NamedTuple):
    """A ClusterIP of IPv4 with one port of TCP."""

    number: int
    backends: tuple[str, ...]

    @property
    def name(self) -> str:
        """Its name within the namespace."""
        return f"s{self.number}"

    @property
    def address(self) -> str:
        """Its ClusterIP."""
        return str(FIRST_FRONTEND + self.number)

    def manifest(self) -> Manifest:
        """Return the Service's manifest."""
        return service(
            self.name,
            type=None,
            ipFamilyPolicy=None,
            selector=None,
            clusterIP=self.address,
            ports=[{"port": PORT}],
            backends=[{"address": address} for address in self.backends],
        )

    def view(self) -> ServiceView:
        """Return the Service in the form that an agent receives."""
        return service_view(
            self.backends,
            f"{NAMESPACE}/{self.name}",
            id=self.number + 1,
            type=ServiceType.CLUSTER_IP,
            ports=(ServicePort("", IPPROTO_TCP, PORT),),
            cluster_ips=(self.address,),
            balancer_ips=(),
        )


def numbered(numbers: Iterable[int], backends: int) -> list[Numbered]:
    """Return Services that each have ``backends`` unique addresses, at which no server runs."""
    return [
        Numbered(number, tuple(str(FIRST_BACKEND + number * MAX_BACKENDS + each) for each in range(backends)))
        for number in numbers
    ]
