"""The fields of Services and their backends that ``toServices`` and gateways' denials need."""

from ipaddress import ip_address
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.messages import Message
from cilia.contracts.service_objects import ServiceObject, ServiceSpec, SliceSpec
from cilia.contracts.services import ServicePort

_OBJECT_DECODER: Final = msgspec.json.Decoder(ServiceObject)


class ServicePart(Message, frozen=True, omit_defaults=True):
    """A Service, or one of its EndpointSlices."""

    service: str
    """The Service, as ``namespace/name``."""
    is_slice: bool = False
    labels: dict[str, str] = {}
    selector: dict[str, str] = {}
    addresses: tuple[str, ...] = ()
    """Addresses of the listed backends that name no pod, in any state."""
    pod_addresses: tuple[str, ...] = ()
    """Addresses of the listed backends that name a pod, in any state."""
    is_imported: bool = False
    is_global: bool = False
    is_unreadable: bool = False
    """The stored object cannot be read. For a slice, ``service`` then ends after the slash."""
    ports: tuple[ServicePort, ...] = ()
    slice_ports: dict[str, int] = {}
    """Name of a Service's port -> port on a slice's backends."""
    own_ports: dict[str, tuple[int, ...]] = {}
    """The ports of each listed address, if any backend has its own; 0 is the usual port."""


class ListServiceParts(Message, frozen=True):
    """``policy.services``: list the Services' labels, selectors and backends after a key."""

    after: str = ""


class ServiceParts(Message, frozen=True):
    """Response to ``policy.services``: object key -> part. It is empty after the last page."""

    parts: dict[str, ServicePart]


def unreadable_part(key: str) -> ServicePart | None:
    """Return the part for an unreadable object, from its key alone; None for a pool.

    The key is ``<kind>/<namespace>/<name>``.
    """
    kind, namespace, name = (*key.split("/", 2), "", "")[:3]
    if kind == SliceSpec.kind:
        return ServicePart(f"{namespace}/", is_slice=True, is_unreadable=True)
    return ServicePart(f"{namespace}/{name}", is_unreadable=True) if kind == ServiceSpec.kind else None


def read_part(value: bytes) -> ServicePart | None:
    """Decode a stored :class:`~.service_objects.ServiceObject`; None if it is part of no service.

    Raises:
        msgspec.MsgspecError, ValueError: The value is not a valid object.
    """
    spec = _OBJECT_DECODER.decode(value).spec
    if not isinstance(spec, ServiceSpec | SliceSpec):
        return None
    of_pods = tuple(str(ip_address(each.address)) for each in spec.backends if each.pod)
    others = tuple(str(ip_address(each.address)) for each in spec.backends if not each.pod)
    own: dict[str, tuple[int, ...]] = {}
    for backend in spec.backends if any(each.port for each in spec.backends) else ():
        address = str(ip_address(backend.address))
        own[address] = *own.get(address, ()), backend.port
    part = ServicePart("", addresses=others, pod_addresses=of_pods, is_imported=spec.is_imported, own_ports=own)
    if isinstance(spec, SliceSpec):
        return replace(part, service=f"{spec.namespace}/{spec.service}", is_slice=True, slice_ports=spec.ports)
    name, is_global = f"{spec.namespace}/{spec.name}", spec.balancing.is_global
    return replace(
        part, service=name, labels=spec.labels, selector=spec.selector, is_global=is_global, ports=spec.ports
    )


POLICY_SERVICES = Call("policy", "services", ListServiceParts, ServiceParts, OBSERVERS)
