"""Rows of the loadbalancer's tables for the global service shop/web."""

from typing import Any

from cilia.contracts.services import Backend, BackendKey, Balancing, Service, ServicePort, ServiceType

PORTS = (ServicePort("http", 6, 80), ServicePort("dns", 17, 53))
GLOBAL = Service(1, 1, ServiceType.CLUSTER_IP, PORTS, ("10.96.0.1",), True, Balancing(is_global=True))


def backend(address: str, ports: tuple[int, ...] = (8080, 0), **fields: Any) -> dict[BackendKey, Backend]:
    """Return one row of its backends."""
    return {BackendKey("shop/web", address, ports): Backend(**{"generation": 1, **fields})}
