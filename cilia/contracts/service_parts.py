"""Services as policy sees them: the little of each object that ``toServices`` depends on."""

from ipaddress import ip_address
from typing import Final

import msgspec

from cilia.contracts.messages import Message
from cilia.contracts.service_objects import ServiceObject, ServiceSpec, SliceSpec

_OBJECT: Final = msgspec.json.Decoder(ServiceObject)


class ServicePart(Message, frozen=True, omit_defaults=True):
    """A Service, or one of its EndpointSlices."""

    service: str
    """``namespace/name``."""
    is_slice: bool = False
    labels: dict[str, str] = {}
    selector: dict[str, str] = {}
    addresses: tuple[str, ...] = ()
    """Listed backends in whatever state, but for those that name their pod."""
    pod_addresses: tuple[str, ...] = ()
    """Listed backends that do."""
    is_imported: bool = False
    is_global: bool = False
    is_unreadable: bool = False
    """The stored object cannot be read. For a slice, ``service`` then ends after the slash."""


class ListServiceParts(Message, frozen=True):
    """``policy.services``: give the parts whose objects' keys follow one, as many as fit."""

    after: str = ""


class ServiceParts(Message, frozen=True):
    """Answer to ``policy.services``, by the keys of objects; empty behind the last."""

    parts: dict[str, ServicePart]


def unreadable_part(key: str) -> ServicePart | None:
    """Return what ``<kind>/<namespace>/<name>`` says of an unreadable object; None for a pool."""
    kind, namespace, name = (*key.split("/", 2), "", "")[:3]
    if kind == SliceSpec.kind:
        return ServicePart(f"{namespace}/", is_slice=True, is_unreadable=True)
    return ServicePart(f"{namespace}/{name}", is_unreadable=True) if kind == ServiceSpec.kind else None


def read_part(value: bytes) -> ServicePart | None:
    """Read a stored :class:`~.service_objects.ServiceObject`; None if it is part of no service.

    Raises:
        msgspec.MsgspecError, ValueError: It is none.
    """
    spec = _OBJECT.decode(value).spec
    if not isinstance(spec, ServiceSpec | SliceSpec):
        return None
    of_pods = tuple(str(ip_address(each.address)) for each in spec.backends if each.pod)
    others = tuple(str(ip_address(each.address)) for each in spec.backends if not each.pod)
    if isinstance(spec, SliceSpec):
        return ServicePart(f"{spec.namespace}/{spec.service}", True, {}, {}, others, of_pods, spec.is_imported)
    name, is_global = f"{spec.namespace}/{spec.name}", spec.balancing.is_global
    return ServicePart(name, False, spec.labels, spec.selector, others, of_pods, spec.is_imported, is_global)
