"""Strips a Kubernetes object down to its status and the fields that Cilia stores. No I/O.

The fields are serialised exactly as they are stored in etcd, so a text comparison shows whether the
stored copy needs an update. Changes to the status or to third-party annotations cause no update.
"""

import json
from collections.abc import Mapping
from enum import IntEnum, auto
from typing import Final

import msgspec
from msgspec import Raw, Struct

from cilia.contracts.service_objects import PoolSpec
from cilia.manifests.objects import write_json
from cilia.model.balancing.parse import FORMATS
from cilia.model.policy.language.warnings import describe_unused_annotations, policy_annotations
from services.kubernetes.api.objects import Metadata, Part
from services.kubernetes.api.resources import Resource

CILIA_PREFIX: Final = "cilia.io/"
"""The prefix of the policy annotations that Cilia uses."""


class Rank(IntEnum):
    """The order in which the changes of one batch are sent."""

    RELEASE = auto()
    """The deletion of a Service. It is first, because another Service may already have its
    address.
    """
    TRUST = auto()
    """A BackendTLSPolicy. Without it, a route would send its requests in clear text."""
    POOL = auto()
    SLICE = auto()
    HOLDER = auto()
    """A LoadBalancer with an address in its status, which it must claim before another gets it."""
    BALANCER = auto()
    USUAL = auto()
    CONTENDER = auto()
    """An Ingress that may lack one of its hosts. It must not claim that host before the owner."""
    REMOVAL = auto()
    """Any other deletion. It is late, so that an object's replacement is stored first."""
    END_OF_TRUST = auto()
    """The deletion of a BackendTLSPolicy, which follows that of its routes."""


class Condition(Part, frozen=True):
    """A ``metav1.Condition``. Most fields are optional, because Cilium omits them."""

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
    """The status of any imported kind."""

    conditions: tuple[Condition, ...] = ()
    load_balancer: Balancer = Balancer()

    def condition(self, kind: str) -> Condition | None:
        """Return the condition of a type."""
        return next((each for each in self.conditions if each.type == kind), None)


class FullMetadata(Metadata, frozen=True):
    """Metadata with labels and annotations. It is kept only while an object is decoded."""

    labels: dict[str, str] = msgspec.field(default_factory=dict)
    annotations: dict[str, str] = msgspec.field(default_factory=dict)

    @property
    def without_labels(self) -> Metadata:
        """The metadata without labels and annotations."""
        return Metadata(self.name, self.namespace, self.uid, self.resource_version, self.generation)


class ImportedObject(Struct, frozen=True, gc=False):
    """The cached form of a Kubernetes object of an imported kind."""

    metadata: Metadata
    document: str
    """The text to store; empty if Cilia does not handle this object."""
    status: Status = Status()
    rank: Rank = Rank.USUAL
    omissions: tuple[str, ...] = ()
    """Warnings about parts of the object that ``document`` leaves out."""
    is_foreign: bool = False
    """Another controller assigns the Service's LoadBalancer addresses."""
    status_json: bytes = b"{}"
    """The whole status of a Gateway API object or an Ingress."""
    is_on_nodes: bool = False
    """The Service gets the addresses of nodes."""
    created: str = ""
    """The creation time of an Ingress, which orders those of one rank."""


class _GenericObject(Part, frozen=True):
    metadata: FullMetadata
    status: Status = Status()


_GENERIC_DECODER: Final = msgspec.json.Decoder(_GenericObject)
_FIELDS_DECODER: Final = msgspec.json.Decoder(dict[str, Raw])
_FRAME: Final = ("apiVersion", "kind", "metadata", "status")


def write_document(
    resource: Resource, about: Metadata, labels: Mapping[str, str], annotations: Mapping[str, str], /, **fields: object
) -> str:
    """Return an object as the JSON that Cilia stores. Fields that are None are left out."""
    metadata = {"name": about.name, "namespace": about.namespace, "labels": labels, "annotations": annotations}
    head = {"apiVersion": resource.api_version, "kind": resource.kind}
    body = {name: msgspec.to_builtins(value) for name, value in fields.items() if value is not None}
    return write_json({**head, "metadata": {name: value for name, value in metadata.items() if value}, **body})


def read_generic_object(resource: Resource, text: Raw | bytes | str) -> ImportedObject:
    """Read a NetworkPolicy or a custom resource.

    Unknown fields are passed on, because dropping a field could make a policy allow more.
    """
    found = _GENERIC_DECODER.decode(text)
    about = found.metadata
    is_pool = resource.kind == PoolSpec.kind
    annotations = (
        {} if is_pool else {key: value for key, value in about.annotations.items() if key.startswith(CILIA_PREFIX)}
    )
    fields = {name: json.loads(bytes(raw)) for name, raw in _FIELDS_DECODER.decode(text).items() if name not in _FRAME}
    document = write_document(resource, about, about.labels, annotations, **fields)
    used = FORMATS[resource.kind].annotations if resource.kind in FORMATS else policy_annotations(resource.kind)
    unused = tuple(describe_unused_annotations(about.annotations, used))
    return ImportedObject(about.without_labels, document, found.status, Rank.POOL if is_pool else Rank.USUAL, unused)
