"""Decodes and validates the values that the loadbalancer component reads from etcd.

A bad value raises ValueError immediately, so that it cannot break this component or an agent later.
"""

import logging
from typing import Final, NamedTuple, cast

from msgspec.json import decode
from msgspec.structs import replace

from cilia.contracts.announcement_objects import AdvertisementSpec, ClusterConfigSpec, L2PolicySpec, PeerConfigSpec
from cilia.contracts.announcements import selects
from cilia.contracts.kinds import edition_of
from cilia.contracts.origins import is_imported
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.principals import Role
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import AnySpec, PoolSpec, ServiceObject, ServiceSpec, SliceSpec
from cilia.contracts.tables import Endpoint, PolicyObject
from cilia.manifests.documents import Document, Field
from cilia.manifests.errors import BadPolicy
from cilia.model.allocation.catalog import BalancerPool
from cilia.model.allocation.pod_pools import check_stored
from cilia.model.allocation.records import Allocation
from cilia.model.balancing.parse import parse_object
from cilia.model.gateway.objects import GatewayObject, Ingress
from cilia.model.policy.stored.recovery import decode_document, lenient_mapping
from cilia.runtime.net.spans import ip_to_int

log = logging.getLogger(__name__)
GATEWAY_AUTHOR: Final = Role.LOADBALANCER.value
"""The author of gateways' Services. The annotations mean nothing on other Services."""
NODES_ANNOTATION: Final = "replicas.gateway.cilia.io/nodes"
IDENTITY_ANNOTATION: Final = "replicas.gateway.cilia.io/identity"


def read_object(key: str, value: bytes) -> ServiceObject:
    """Read an object, which must be the one that its key names."""
    found = _parse_row(decode(value, type=PolicyObject)) if edition_of(key) else decode(value, type=ServiceObject)
    if found.spec.key != key:
        raise ValueError(f"the etcd key contains a different object, {found.spec.key}")
    if isinstance(found.spec, PoolSpec):
        BalancerPool.of(found.spec)
        if label := _find_null_label(found.document):
            log.warning("%s is disabled until it is applied again: its selector's label %r has no value", key, label)
            return replace(found, spec=replace(found.spec, is_disabled=True))
    elif isinstance(found.spec, ServiceSpec | SliceSpec):
        _check(*(each.address for each in found.spec.backends))
    elif isinstance(found.spec, PodPoolSpec):
        check_stored(found.spec)
    elif isinstance(found.spec, RedirectSpec) and found.spec.address:
        _check(found.spec.address)
    for selector in _selectors_of(found.spec):
        selects(selector, {})
    return found


def to_row(found: ServiceObject) -> PolicyObject:
    """Return an object without its spec, which is how kinds with an edition are stored and sent."""
    spec = found.spec
    row = PolicyObject(spec.kind, spec.namespace, spec.name, found.document, found.author, found.applied_ns)
    aged = gateway_object(found)
    if isinstance(aged, Ingress):
        row = replace(row, claims=aged.claims)
    return replace(row, generation=aged.generation, created_seconds=aged.created_seconds) if aged else row


def gateway_object(found: ServiceObject | None) -> GatewayObject | None:
    """Return an object's spec if it is an input of the gateways' resolver."""
    spec = cast(object, found and found.spec)
    return spec if isinstance(spec, GatewayObject) else None


def with_age(found: ServiceObject, generation: int, created_seconds: int) -> ServiceObject:
    """Give a gateway object the metadata that only an API server would set."""
    if (spec := gateway_object(found)) is None or spec.is_imported:
        return found
    return replace(found, spec=replace(spec, generation=generation, created_seconds=created_seconds))


def with_claims(found: ServiceObject, claims: tuple[tuple[str, int], ...]) -> ServiceObject:
    """Give an Ingress the times of its claims."""
    spec = gateway_object(found)
    return replace(found, spec=replace(spec, claims=claims)) if isinstance(spec, Ingress) else found


def _parse_row(row: PolicyObject) -> ServiceObject:
    source = Document("etcd", is_stored=True, is_imported=is_imported(row.author))
    try:
        spec = parse_object(Field(source, "", decode_document(row.document)), row.namespace).spec
    except BadPolicy as error:
        raise ValueError(error.without_place) from error
    found = with_claims(ServiceObject(spec, row.document, row.author, row.applied_ns), row.claims)
    return with_age(found, row.generation, row.created_seconds)


def _selectors_of(spec: AnySpec) -> list[str]:
    match spec:
        case L2PolicySpec():
            return [spec.node_selector, spec.rule.services.selector]
        case RedirectSpec():
            return [spec.selector]
        case ClusterConfigSpec() | ServiceSpec():
            return [spec.node_selector]
        case PeerConfigSpec():
            return [selector for _, selector in spec.advertisements]
        case AdvertisementSpec():
            return [entry.selector or "" for entry in spec.entries]
    return []


def balancer_class_of(document: str) -> str:
    """Return a Service's ``loadBalancerClass``. Its stored spec has only third-party classes."""
    if "loadBalancerClass" not in document:
        return ""
    return str(lenient_mapping(decode_document(document), "spec").get("loadBalancerClass") or "")


def _find_null_label(document: str) -> str:
    """Return a label without a value in a pool's selector; empty if there is none.

    Release 36902125 left such a label out, so the stored selector matches too many Services.
    """
    labels = lenient_mapping(decode_document(document), "spec", "serviceSelector", "matchLabels")
    return next((label for label, value in labels.items() if value is None), "")


def read_allocation(value: bytes) -> Allocation:
    """Read an allocation."""
    found = decode(value, type=Allocation)
    _check(*found.service.cluster_ips, *found.service.balancer_ips, *found.service.external_ips)
    return found


def read_endpoint(value: bytes) -> Endpoint:
    """Read a pod's row."""
    found = decode(value, type=Endpoint)
    _check(*filter(None, (found.ipv4, found.ipv6)))
    if any(number >> 32 for number in (found.id, found.identity, *(port for _, _, port in found.named_ports))):
        raise ValueError("the endpoint's ID, identity or named port exceeds 32 bits")  # JSON numbers are unbounded
    return found


def _check(*addresses: str) -> None:
    for address in addresses:
        ip_to_int(address)


class Placement(NamedTuple):
    """The nodes and the security labels of a gateway's replicas, without Kubernetes."""

    nodes: tuple[str, ...]
    labels: tuple[str, ...]

    @property
    def annotations(self) -> dict[str, str]:
        """The placement as annotations."""
        return {NODES_ANNOTATION: " ".join(self.nodes), IDENTITY_ANNOTATION: " ".join(self.labels)}


def read_placement(service: ServiceObject | None) -> Placement | None:
    """Return the placement in the annotations of a gateway's Service; None for other Services."""
    if service is None or service.author != GATEWAY_AUTHOR:
        return None
    found = lenient_mapping(decode_document(service.document), "metadata", "annotations")
    nodes, labels = (tuple(str(found.get(name, "")).split()) for name in (NODES_ANNOTATION, IDENTITY_ANNOTATION))
    return Placement(nodes, labels) if labels else None
