"""Converts EndpointSlices into documents for the loadbalancer component. No I/O.

Default values are omitted to save memory, because each replica keeps the slices of all pods.
"""

from typing import Final

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from cilia.contracts.names import is_label, is_subdomain, node_name
from cilia.model.balancing.addresses import FAMILIES
from cilia.model.balancing.annotations import WEIGHT
from cilia.model.balancing.backends import SERVICE_NAME
from cilia.model.policy.language.warnings import describe_unused_annotations
from services.kubernetes.api.objects import Part
from services.kubernetes.api.resources import ENDPOINT_SLICES
from services.kubernetes.imports.objects import FullMetadata, ImportedObject, Rank, write_document
from services.kubernetes.imports.services import HEADLESS, OF_GATEWAYS, OTHER_PROXY

MANAGED_BY: Final = "endpointslice.kubernetes.io/managed-by"
BY_SELECTOR: Final = "endpointslice-controller.k8s.io"


class _NameRef(Part, frozen=True, omit_defaults=True):
    name: str = ""
    kind: str = ""


class _Conditions(Part, frozen=True, omit_defaults=True):
    ready: bool | None = None
    serving: bool | None = None
    terminating: bool | None = None


class _Hints(Part, frozen=True, omit_defaults=True):
    for_zones: tuple[_NameRef, ...] = ()
    for_nodes: tuple[_NameRef, ...] = ()


class _Endpoint(Part, frozen=True, omit_defaults=True):
    addresses: tuple[str, ...]
    conditions: _Conditions | None = None
    node_name: str | None = None
    zone: str | None = None
    target_ref: _NameRef | None = None
    hints: _Hints | None = None


class _Port(Part, frozen=True, omit_defaults=True):
    name: str | None = None
    protocol: str = "TCP"
    port: int | None = None


class _Slice(Part, frozen=True):
    metadata: FullMetadata
    address_type: str = ""
    endpoints: tuple[_Endpoint, ...] | None = None
    ports: tuple[_Port, ...] | None = None


_SLICE_DECODER: Final = msgspec.json.Decoder(_Slice)


def read_slice(text: Raw | bytes | str, *, has_gateways: bool = False) -> ImportedObject:
    """Read an EndpointSlice. Like kube-proxy, ignore FQDN slices and slices without a Service.

    Args:
        has_gateways: Keep the slices of headless Services, which can be the backends of routes.
    """
    found = _SLICE_DECODER.decode(text)
    about = found.metadata
    service = about.labels.get(SERVICE_NAME, "")
    if not is_label(service) or OTHER_PROXY in about.labels or found.address_type not in FAMILIES:
        return ImportedObject(about.without_labels, "")
    if HEADLESS in about.labels and about.labels.get(MANAGED_BY) == BY_SELECTOR and not has_gateways:
        return ImportedObject(about.without_labels, "")  # nothing is balanced, and toServices has the selector
    document = write_document(
        ENDPOINT_SLICES,
        about,
        {SERVICE_NAME: service},
        {key: value for key, value in about.annotations.items() if key == WEIGHT},
        addressType=found.address_type,
        endpoints=sorted(map(_trim_endpoint, found.endpoints or ()), key=lambda each: each.addresses),
        ports=[each for each in found.ports or () if each.port],
    )
    unused = tuple(describe_unused_annotations(about.annotations, (WEIGHT, *OF_GATEWAYS)))
    return ImportedObject(about.without_labels, document, rank=Rank.SLICE, omissions=unused)


def _trim_endpoint(endpoint: _Endpoint) -> _Endpoint:
    conditions, target, hints = endpoint.conditions, endpoint.target_ref, endpoint.hints
    return _Endpoint(
        addresses=endpoint.addresses[:1],
        conditions=conditions if conditions and conditions.ready is False else None,
        node_name=node_name(endpoint.node_name) if endpoint.node_name else None,
        zone=endpoint.zone or None,
        target_ref=_NameRef(target.name) if target and target.kind == "Pod" and is_subdomain(target.name) else None,
        hints=hints and replace(hints, for_nodes=tuple(_NameRef(node_name(each.name)) for each in hints.for_nodes)),
    )
