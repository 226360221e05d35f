"""Parses backends that are listed by address, in ``spec.backends`` or in an EndpointSlice."""

from functools import partial
from typing import Final

from cilia.contracts.service_objects import ListedBackend, SliceSpec
from cilia.contracts.services import DEFAULT_WEIGHT, MAX_BACKENDS, BackendState
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.formats import Format
from cilia.model.balancing.addresses import COMMON_IPV4, FAMILIES, family_of, read_address
from cilia.model.balancing.annotations import WEIGHT, as_number, read_annotations
from cilia.model.balancing.fields import (
    MAX_WEIGHT,
    limit,
    read_choice,
    read_label,
    read_port,
    read_protocol,
    read_subdomain,
    refuse_repeats,
)
from cilia.model.balancing.ports import MAX_PORTS
from cilia.model.policy.language.selectors import read_label_value

SERVICE_NAME: Final = "kubernetes.io/service-name"
MAX_HINTS: Final = 8
"""Maximum number of zone hints of a backend, and of its node hints."""
_STATES: Final = {each.value: each for each in BackendState}
_ENDPOINT_FIELDS: Final = (
    "addresses",
    "conditions",
    "hostname",
    "targetRef",
    "nodeName",
    "zone",
    "hints",
    "deprecatedTopology",
)


def read_backends(spec: Mapping) -> tuple[ListedBackend, ...]:
    """Read ``spec.backends``."""
    limit(spec, "backends", MAX_BACKENDS)
    backends = spec.each("backends", _read_backend)
    refuse_repeats(spec, "backends", "address", ((each.address, each.port) for each in backends))
    return backends


def _read_backend(at: Field) -> ListedBackend:
    if isinstance(at.value, str):
        return ListedBackend(read_address(at))
    alone = at.value.get("address") if isinstance(at.value, dict) and len(at.value) == 1 else None
    if isinstance(alone, str) and COMMON_IPV4.fullmatch(alone):  # fast path for long lists: it tracks no field paths
        return ListedBackend(alone)
    body = at.mapping().only("address", "port", "state", "weight", "nodeName", "zone")
    return ListedBackend(
        address=read_address(body.require("address")),
        port=body.read("port", read_port, 0),
        state=read_choice(body, "state", _STATES, BackendState.ACTIVE),
        weight=body.read("weight", _read_weight, DEFAULT_WEIGHT),
        node=body.read("nodeName", read_subdomain, ""),
        zone=body.read("zone", read_label_value, ""),
    )


def _read_weight(at: Field) -> int:
    return at.integer(0, MAX_WEIGHT)


def read_slice(body: Mapping, name: str, namespace: str) -> SliceSpec:
    """Read an EndpointSlice."""
    body.only("apiVersion", "kind", "metadata", "addressType", "endpoints", "ports")
    service, kind = body.inner("metadata").inner("labels").require(SERVICE_NAME), body.require("addressType")
    if not read_label(service):
        service.refuse("must name a Service")
    if kind.value == "FQDN":
        kind.refuse("FQDN EndpointSlices are not supported: backends must be IP addresses")
    family = FAMILIES[kind.one_of(tuple(FAMILIES))]
    weight = read_annotations(body, (WEIGHT,)).read(WEIGHT, lambda at: _read_weight(as_number(at)), DEFAULT_WEIGHT)
    limit(body, "ports", MAX_PORTS)
    limit(body, "endpoints", MAX_BACKENDS)
    ports = body.each("ports", _read_slice_port)
    refuse_repeats(body, "ports", "name", (called for called, _ in ports))
    backends = body.each("endpoints", partial(_read_endpoint, family=family, weight=weight))
    return SliceSpec(name=name, namespace=namespace, service=service.text(), ports=dict(ports), backends=backends)


def _read_slice_port(at: Field) -> tuple[str, int]:
    body = at.mapping().only("name", "protocol", "port", "appProtocol")
    body.read("protocol", read_protocol, 0)
    return body.read("name", read_label, ""), read_port(body.require("port"))


def _read_endpoint(at: Field, family: int, weight: int) -> ListedBackend:
    body = at.mapping().only(*_ENDPOINT_FIELDS)
    addresses = body.each("addresses", read_address)
    if not addresses:
        body.require("addresses").refuse("needs an address")
    for index, address in enumerate(addresses):
        if family_of(address) != family:
            body.require("addresses").items()[index].refuse(f"does not match the slice's addressType, IPv{family}")
    for_zones, for_nodes = _read_hints(body.require("hints")) if "hints" in body else ((), ())
    return ListedBackend(
        address=addresses[0],  # the Kubernetes API defines no meaning for the others
        state=body.read("conditions", _read_state, BackendState.ACTIVE),
        weight=weight,
        node=body.read("nodeName", read_subdomain, ""),
        zone=body.read("zone", read_label_value, ""),
        pod=body.read("targetRef", lambda target: target.mapping().read("name", read_subdomain, ""), ""),
        for_zones=for_zones,
        for_nodes=for_nodes,
    )


def _read_state(at: Field) -> BackendState:
    """Return the backend state for an endpoint's conditions.

    As in kube-proxy, ``ready`` overrides the other conditions, because ``publishNotReadyAddresses``
    depends on that.
    """
    body = at.mapping().only("ready", "serving", "terminating")
    is_serving = body.read("serving", Field.boolean, True)
    is_terminating = body.read("terminating", Field.boolean, False)
    if body.read("ready", Field.boolean, True):
        return BackendState.ACTIVE
    return BackendState.TERMINATING if is_serving and is_terminating else BackendState.UNREADY


def _read_hints(at: Field) -> tuple[tuple[str, ...], tuple[str, ...]]:
    body = at.mapping().only("forZones", "forNodes")
    limit(body, "forZones", MAX_HINTS)
    limit(body, "forNodes", MAX_HINTS)
    return (
        body.each("forZones", lambda hint: read_label_value(hint.mapping().only("name").require("name"))),
        body.each("forNodes", lambda hint: read_subdomain(hint.mapping().only("name").require("name"))),
    )


FORMAT: Final = Format(read_slice, annotations=(WEIGHT,))
