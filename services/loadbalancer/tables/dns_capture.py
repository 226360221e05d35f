"""Keeps Services from answering in place of a DNS server while a policy has ``domainNames``.

An external IP captures the queries that the cluster's DNS forwards to that address. The author of
the Service could then make an accepted name open any address. Nodes therefore leave the queries of
pods and their own untranslated, so that the network decides which server gets them. No I/O.
"""

from collections.abc import Collection

from msgspec import DecodeError
from msgspec.json import decode

from cilia.contracts.announcements import Condition
from cilia.contracts.services import Service
from cilia.contracts.tables import PolicyObject
from cilia.model.allocation.catalog import BalancerPool, pool_with
from cilia.model.dns.resolv_conf import DNS_PORT
from cilia.model.policy.stored.recovery import load_policy
from services.loadbalancer.tables.conditions import ready_condition


def has_domain_names(value: bytes) -> bool:
    """Return True if a stored policy enforces ``domainNames``, or is damaged and may do so."""
    if b"domainNames" not in value:
        return False
    try:
        policy = load_policy(decode(value, type=PolicyObject)).policy
    except (DecodeError, UnicodeError):
        return True
    return not policy.shadow and any(spec.has_domain_names for spec in policy.specs)


def capturing_addresses(service: Service, pools: Collection[BalancerPool]) -> list[str]:
    """Return a DNS Service's node addresses, and its external IPs that are in no pool."""
    if all(each.port != DNS_PORT for each in service.ports):
        return []
    of_nodes = service.balancer_ips if service.is_on_nodes else ()
    return [*of_nodes, *(each for each in service.external_ips if not pool_with(pools, each))]


def capture_condition(service: Service, addresses: Collection[str]) -> Condition:
    """Return the condition of a Service whose external IPs serve DNS only to outside clients."""
    field = "status.loadBalancer" if service.is_on_nodes and service.balancer_ips else "spec.externalIPs"
    return ready_condition(
        "OutsideOnly",
        f"{field}: {', '.join(addresses)}: port {DNS_PORT} is served only to clients outside the cluster "
        "while a ClusterNetworkPolicy has domainNames, because it could capture DNS queries; "
        "let pods use the ClusterIP, or put the address into a LoadBalancer pool",
    )
