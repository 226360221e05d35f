"""Decides which of the addresses that a Service's author chose may serve pods and nodes. No I/O.

A node translates a frontend's address before it routes. A Service with the address of an outside
server would therefore get all that the cluster sends to that server (CVE-2020-8554). Such an
address serves only the clients whose packets the network delivers to a node.
"""

from collections.abc import Collection, Iterable

from cilia.contracts.service_objects import ServiceSpec
from cilia.model.allocation.catalog import BalancerPool, pool_with
from cilia.runtime.net.spans import Span, ip_to_int


def find_ungranted(spec: ServiceSpec, pools: Iterable[BalancerPool], listed: Collection[Span]) -> list[str]:
    """Return the chosen addresses that are in no listed network, and in no pool of the Service.

    Requested LoadBalancer addresses are always in a pool. The status of a Kubernetes Service is
    not its author's choice, because writing it needs a controller's permission.
    """
    chosen = spec.external_ips + (spec.balancer_ips if spec.balancer_class and not spec.is_imported else ())
    unlisted = [each for each in chosen if not any(span.has(ip_to_int(each)) for span in listed)]
    own = [pool for pool in pools if pool.selects(spec)] if unlisted else []
    return [each for each in dict.fromkeys(unlisted) if not pool_with(own, each)]


def describe_ungranted(addresses: Iterable[str]) -> str:
    """Return the warning about the result of :func:`find_ungranted`."""
    return (
        f"only clients outside the cluster are served at {', '.join(addresses)}, because the Service could capture "
        "traffic to an outside server; let pods use the ClusterIP, or put the address into a LoadBalancer pool or "
        "the loadbalancer's setting external_networks"
    )
