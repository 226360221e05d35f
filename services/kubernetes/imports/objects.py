"""Reduces a Kubernetes object to its status and the document that Cilia stores. No I/O.

The document is exactly the stored text and has only relevant fields. A text comparison therefore
shows whether an update is needed, and changes to status or third-party annotations cause none.
"""

import json
from collections.abc import Mapping
from enum import IntEnum, auto
from typing import Final

import msgspec
from msgspec import Raw, Struct

from cilia.balancing.bgp.peer_config import BFD
from cilia.contracts.announcement_objects import PeerConfigSpec
from cilia.contracts.service_objects import PoolSpec
from cilia.policy.language.objects import write_json
from cilia.policy.language.warnings import describe_unused_annotations, policy_annotations
from services.kubernetes.api.objects import Metadata, Part
from services.kubernetes.api.resources import Resource

OURS: Final = "cilia.io/"
"""Prefix of the annotations of policies that mean something to us."""


class Rank(IntEnum):
    """Order in which changes that wait together are sent."""

    RELEASE = auto()
    """Removal of a Service: Kubernetes may have given its address to the next already."""
    POOL = auto()
    SLICE = auto()
    HOLDER = auto()
    """LoadBalancer whose status has an address, which no other shall get before it."""
    BALANCER = auto()
    USUAL = auto()
    REMOVAL = auto()
    """Any other removal: what takes an object's place is there before it goes."""


class Condition(Part, frozen=True):
    """``metav1.Condition``; Cilium leaves fields out."""

    type: str
    status: str
    reason: str = ""
    message: str = ""
    observed_generation: int = 0
    last_transition_time: str | None = None


class Ingress(Part, frozen=True, omit_defaults=True):
    """Address of a load balancer."""

    ip: str = ""
    ip_mode: str = ""


class Balancer(Part, frozen=True):
    """``status.loadBalancer``."""

    ingress: tuple[Ingress, ...] = ()


class Status(Part, frozen=True):
    """Status of any of our kinds."""

    conditions: tuple[Condition, ...] = ()
    load_balancer: Balancer = Balancer()

    def condition(self, kind: str) -> Condition | None:
        """Return the condition of a type."""
        return next((each for each in self.conditions if each.type == kind), None)


class FullMetadata(Metadata, frozen=True):
    """Metadata with labels and annotations, for as long as an object is read."""

    labels: dict[str, str] = msgspec.field(default_factory=dict)
    annotations: dict[str, str] = msgspec.field(default_factory=dict)

    @property
    def brief(self) -> Metadata:
        """The part of it that is kept."""
        return Metadata(self.name, self.namespace, self.uid, self.resource_version, self.generation)


class Imported(Struct, frozen=True, gc=False):
    """An object of one of our kinds."""

    metadata: Metadata
    document: str
    """Empty: it is none of Cilia's business."""
    status: Status = Status()
    rank: Rank = Rank.USUAL
    omissions: tuple[str, ...] = ()
    """Parts of it that the document lacks and that its author may count on, in words."""
    is_foreign: bool = False
    """Somebody else gives it its LoadBalancer addresses."""


class _Specified(Part, frozen=True):
    metadata: FullMetadata
    status: Status = Status()


_SPECIFIED: Final = msgspec.json.Decoder(_Specified)
_FIELDS: Final = msgspec.json.Decoder(dict[str, Raw])
_FRAME: Final = ("apiVersion", "kind", "metadata", "status")


def write_document(
    resource: Resource, about: Metadata, labels: Mapping[str, str], annotations: Mapping[str, str], /, **fields: object
) -> str:
    """Return an object as its owner stores it; fields that are None are left out."""
    metadata = {"name": about.name, "namespace": about.namespace, "labels": labels, "annotations": annotations}
    head = {"apiVersion": resource.api_version, "kind": resource.kind}
    body = {name: msgspec.to_builtins(value) for name, value in fields.items() if value is not None}
    return write_json({**head, "metadata": {name: value for name, value in metadata.items() if value}, **body})


def read_specified(resource: Resource, text: Raw | bytes | str) -> Imported:
    """Read a policy, a group or a pool. Its fields are handed on whole, unknown ones too: one that
    was left out could make a policy allow more.
    """
    found = _SPECIFIED.decode(text)
    about = found.metadata
    is_pool = resource.kind == PoolSpec.kind
    annotations = {} if is_pool else {key: value for key, value in about.annotations.items() if key.startswith(OURS)}
    fields = {name: json.loads(bytes(raw)) for name, raw in _FIELDS.decode(text).items() if name not in _FRAME}
    document = write_document(resource, about, about.labels, annotations, **fields)
    used = (BFD,) if resource.kind == PeerConfigSpec.kind else policy_annotations(resource.kind)
    unused = tuple(describe_unused_annotations(about.annotations, used))
    return Imported(about.brief, document, found.status, Rank.POOL if is_pool else Rank.USUAL, unused)
