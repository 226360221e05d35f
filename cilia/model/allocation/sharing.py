"""Sharing of a LoadBalancer address among Services, by the rules of Cilium's LB-IPAM."""

from collections.abc import Iterator

from cilia.contracts.service_objects import ServiceSpec
from cilia.model.allocation.catalog import service_of
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.records import Claim, SharingTerms


def sharing_of(spec: ServiceSpec) -> SharingTerms | None:
    """Return the conditions under which a Service shares addresses; None without a sharing key."""
    if not spec.sharing_key:
        return None
    pods = f"{spec.namespace} {sorted(spec.selector.items()) or spec.name}" if spec.balancing.external_local else ""
    return SharingTerms(spec.sharing_key, (spec.namespace, *spec.sharing_namespaces), pods)


def why_not_shared(draft: Draft, spec: ServiceSpec, address: str) -> str:
    """Return why a Service cannot share an address, or an empty string. Ports are not checked."""
    ours = sharing_of(spec)
    for other in draft.holders(Claim(address)):
        held, taken = draft.allocation(other), f"is taken by Service {other}"
        theirs = held.sharing if held and address in held.service.balancer_ips else None
        if ours is None or theirs is None or ours.key != theirs.key:
            return f"{taken}, and they have no sharing key in common"
        if not (_allows_namespace(ours, other) and _allows_namespace(theirs, service_of(spec))):
            return f"{taken}, and both must allow sharing with the other's namespace"
        if ours.local_pods != theirs.local_pods:
            return f"{taken}; if either has externalTrafficPolicy Local, both must have it and select the same pods"
    return ""


def shareable_addresses(draft: Draft, spec: ServiceSpec) -> Iterator[str]:
    """Yield the addresses of other Services that this Service may share."""
    ours = sharing_of(spec)
    others = filter(None, map(draft.allocation, draft.holders(ours.claim) if ours else ()))
    for address in sorted({address for other in others for address in other.service.balancer_ips}):
        is_clear = not any(draft.holders(Claim(address, port.port, port.protocol)) for port in spec.ports)
        if is_clear and not why_not_shared(draft, spec, address):
            yield address


def _allows_namespace(sharing: SharingTerms, service: str) -> bool:
    return "*" in sharing.namespaces or service.partition("/")[0] in sharing.namespaces
