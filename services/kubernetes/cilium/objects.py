"""Decodes the objects in which Cilium keeps its endpoints and identities. No I/O."""

from typing import Final

import msgspec
from msgspec import Raw, Struct

from services.kubernetes.api.objects import Metadata, Part
from services.kubernetes.exports.desired import ExportedObject, read_exported

SecurityLabels = frozenset[tuple[str, str]]
"""Pairs of ``source:key`` and value."""


class CiliumEndpoint(ExportedObject, frozen=True):
    """A pod's CiliumEndpoint, which either Cilium or Cilia has written."""

    id: int
    identity: int
    ipv4: str
    ipv6: str
    pod_uid: str


class CiliumIdentity(Struct, frozen=True, gc=False):
    """The labels behind one of Cilium's identity numbers."""

    metadata: Metadata
    security_labels: dict[str, str] = msgspec.field(default_factory=dict, name="security-labels")


class _Owner(Part, frozen=True):
    kind: str = ""
    uid: str = ""


class _Owned(Part, frozen=True):
    owner_references: tuple[_Owner, ...] = ()


class _Addresses(Part, frozen=True):
    ipv4: str = ""
    ipv6: str = ""


class _Networking(Part, frozen=True):
    addressing: tuple[_Addresses, ...] = ()


class _Identity(Part, frozen=True):
    id: int = 0


class _EndpointStatus(Part, frozen=True):
    id: int = 0
    identity: _Identity = _Identity()
    networking: _Networking = _Networking()


class _Endpoint(Part, frozen=True):
    metadata: _Owned
    status: _EndpointStatus = _EndpointStatus()


read_cilium_identity: Final = msgspec.json.Decoder(CiliumIdentity).decode
_ENDPOINT_DECODER: Final = msgspec.json.Decoder(_Endpoint)


def read_cilium_endpoint(text: Raw) -> CiliumEndpoint:
    """Extract an endpoint's addresses, identity and pod."""
    exported, found = read_exported(text), _ENDPOINT_DECODER.decode(text)
    addresses = found.status.networking.addressing
    return CiliumEndpoint(
        exported.metadata,
        exported.digest,
        id=found.status.id,
        identity=found.status.identity.id,
        ipv4=next((each.ipv4 for each in addresses if each.ipv4), ""),
        ipv6=next((each.ipv6 for each in addresses if each.ipv6), ""),
        pod_uid=next((each.uid for each in found.metadata.owner_references if each.kind == "Pod"), ""),
    )
