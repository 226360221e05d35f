"""Node IPAM: gives a LoadBalancer the addresses of nodes instead of an address from a pool.

Every node receives and programs all addresses of a Service, so a Service uses a limited number of
nodes. It keeps them while they are eligible. Other nodes can therefore join and leave a large
cluster without changing any Service.
"""

from collections.abc import Collection, Container, Iterable, Iterator
from itertools import chain, islice
from typing import Final

from msgspec.structs import replace

from cilia.contracts.protocols import protocol_name
from cilia.contracts.service_objects import ServiceSpec
from cilia.contracts.services import NODE_CLASS, NodeIpam, Service, ServiceType
from cilia.model.allocation.candidates import EXCLUDE_LABEL, Candidate
from cilia.model.allocation.catalog import service_of
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.records import NODES, Claim
from cilia.model.balancing.annotations import NODE_SELECTOR
from cilia.model.balancing.services import MAX_PUBLIC_PORTS
from cilia.runtime.net.spans import Span, family_of, ip_to_int

MAX_NODE_ADDRESSES: Final = 128
"""Maximum number of node addresses of a Service, in each IP family."""
DISABLED: Final = f"the class {NODE_CLASS} needs the loadbalancer component's setting node_ipam"
NO_BACKEND: Final = "no eligible node has a ready backend, which externalTrafficPolicy: Local requires"


def wants_nodes(spec: ServiceSpec, mode: NodeIpam) -> bool:
    """Return True if node IPAM is responsible for a Service."""
    if spec.type is not ServiceType.LOAD_BALANCER or spec.balancer_class:
        return spec.balancer_class == NODE_CLASS
    return mode is NodeIpam.DEFAULT and not (spec.balancer_ips or spec.pool or spec.sharing_key or spec.is_imported)


def assign_node_addresses(draft: Draft, spec: ServiceSpec, service: Service) -> Service:
    """Return a Service with its nodes' addresses, or with the reason why it has none.

    Args:
        service: Its ``balancer_ips`` are the addresses that it has had so far.
    """
    had, service = set(service.balancer_ips), replace(service, balancer_class=NODE_CLASS, balancer_ips=())
    if problem := DISABLED if draft.networks.node_ipam is NodeIpam.DISABLED else describe_taken_port(draft, spec):
        return replace(service, pending=problem)
    families = [*map(family_of, service.cluster_ips)]
    offers, problem = _find_offers(draft, spec, families, had)
    limit = min(MAX_NODE_ADDRESSES, MAX_PUBLIC_PORTS // (len(spec.ports) * len(families)))
    addresses: list[str] = []
    for family in families:
        own = [each for each in offers if family_of(each) == family]
        ordered = chain(filter(had.__contains__, own), (each for each in own if each not in had))
        addresses += sorted(islice((each for each in ordered if not _describe_conflict(draft, spec, each)), limit))
    if offers and not addresses:
        problem = _describe_conflict(draft, spec, offers[0])
    return replace(service, balancer_ips=tuple(addresses), pending="" if addresses else problem)


def describe_taken_port(draft: Draft, spec: ServiceSpec) -> str:
    """Return why a Service cannot have one of its ports on any node; empty if it can have all."""
    name = service_of(spec)
    held = draft.catalog.on_nodes.get(name)
    kept = {(each.port, each.protocol) for each in held.service.ports} if held and held.service.balancer_ips else set()
    for index, port in enumerate(spec.ports):
        field = f"spec.ports[{index}].port: {port.port}"
        if port.port in draft.networks.reserved_ports:
            return f"{field} is reserved for the nodes (setting reserved_ports)"
        others = set(draft.holders(Claim(NODES, port.port, port.protocol))) - {name}
        if others and (port.port, port.protocol) not in kept:  # Kubernetes may pick it as a node port later
            return f"{field} is a node port or host port of Service {min(others)}"
    return ""


def _find_offers(draft: Draft, spec: ServiceSpec, families: Collection[int], had: set[str]) -> tuple[list[str], str]:
    """Return the addresses of the eligible nodes, and the reason to report if there are none."""
    candidates = draft.candidates
    selected = candidates.select(spec.node_selector)
    unknown = (node for node in candidates.nodes.values() if node.labels is None)
    kept = [each for node in unknown for each in node.internal if each in had]
    if not (offers := _list_addresses(selected.values(), families)):
        choice = f"matches {NODE_SELECTOR}, " if spec.node_selector else ""
        return kept, f"no node {choice}has an address of the Service's IP families and lacks the label {EXCLUDE_LABEL}"
    if spec.balancing.external_local:
        serving = candidates.find_serving(service_of(spec))
        # While no backend is ready, the Service keeps its ports and its DNS records.
        offers = _list_addresses((node for name, node in selected.items() if name in serving), families) or [
            each for node in selected.values() for each in node.internal + node.external if each in had
        ]
    return [*dict.fromkeys(offers + kept)], NO_BACKEND


def _list_addresses(nodes: Iterable[Candidate], families: Container[int]) -> list[str]:
    """Return the external addresses of the nodes or, if none has one, their internal addresses."""

    def in_families(groups: Iterable[tuple[str, ...]]) -> Iterator[str]:
        return (each for each in chain.from_iterable(groups) if family_of(each) in families)

    listed = list(nodes)
    return [*in_families(each.external for each in listed)] or [*in_families(each.internal for each in listed)]


def _describe_conflict(draft: Draft, spec: ServiceSpec, address: str) -> str:
    """Return why a Service cannot use a node's address; empty if it can."""
    name, number = service_of(spec), ip_to_int(address)
    for port in spec.ports:
        if others := [each for each in draft.holders(Claim(address, port.port, port.protocol)) if each != name]:
            return f"port {port.port}/{protocol_name(port.protocol)} at {address} is taken by Service {min(others)}"
    for other in draft.holders(Claim(address))[:1]:  # all holders use it in the same way
        if (held := draft.allocation(other)) and not held.service.is_on_nodes:
            return f"the node address {address} is allocated to Service {other}"
    if owner := draft.networks.describe_overlap(Span(number, number)):
        return f"the node address {address} belongs to {owner}"
    if not draft.networks.node_at(address) and not any(span.has(number) for span in draft.networks.external):
        return f"the ExternalIP {address} of a node is outside the networks in the setting external_networks"
    return ""
