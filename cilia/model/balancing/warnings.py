"""Warnings about parts of an accepted load-balancing object that have no effect."""

from collections.abc import Container, Iterator, Mapping

from cilia.contracts.announcement_objects import AdvertisementSpec, L2PolicySpec
from cilia.contracts.names import display_key
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.service_objects import AnySpec, ServiceObject, ServiceSpec
from cilia.contracts.services import ServiceType
from cilia.model.balancing.annotations import used_annotations
from cilia.model.balancing.bgp.advertisement import describe_unused_entries
from cilia.model.balancing.parse import FORMATS
from cilia.model.policy.language.warnings import document_warnings


def object_warnings(found: ServiceObject) -> tuple[str, ...]:
    """Return the warnings about an object; each begins with the object's key."""
    spec = found.spec

    def used(annotations: Mapping[str, str]) -> Container[str]:
        if isinstance(spec, ServiceSpec):
            uses_pools = spec.type is ServiceType.LOAD_BALANCER and not spec.balancer_class
            return used_annotations(annotations, uses_pools=uses_pools, uses_nodes=bool(spec.node_selector))
        if spec.kind == "Ingress":  # its parser reports them
            return annotations
        return FORMATS[spec.kind].annotations

    texts = (*document_warnings(found.document, used), *describe_unused_parts(spec))
    return tuple(f"{display_key(spec.key)}: {text}" for text in texts)


def describe_unused_parts(spec: AnySpec) -> Iterator[str]:
    """Yield a warning for each part of an object's spec that has no effect."""
    yield from spec.describe_ineffective()
    for field in spec.idle_fields if isinstance(spec, PodPoolSpec) else ():
        yield f"spec.{field} has no effect: pods never get the first or last address of a block"
    if isinstance(spec, AdvertisementSpec):
        yield from describe_unused_entries(spec)
    if isinstance(spec, L2PolicySpec) and not (spec.rule.services.balancer_ips or spec.rule.services.external_ips):
        yield "it announces nothing: set spec.loadBalancerIPs or spec.externalIPs to true"
