"""The fields of Pods, Deployments and ReplicaSets that the manager reads. No I/O."""

from typing import Final

from msgspec import field

from services.kubernetes.api.objects import Part
from services.kubernetes.api.resources import Resource
from services.kubernetes.api.scheduling import Condition, LabelledMetadata, PodSpec

REPLICA_SETS: Final = Resource("apps/v1", "ReplicaSet", "replicasets")
SERVER_DEPLOYMENT: Final = "cilia-server"
CILIA_SELECTOR: Final = "app.kubernetes.io/name=cilia"
COMPONENT_LABEL: Final = "app.kubernetes.io/component"
RESCUE_COMPONENT: Final = "rescue"
MAX_REPLICAS_ANNOTATION: Final = "cilia.io/max-replicas"
MERGE_PATCH: Final = "application/merge-patch+json"


class _AnnotatedMetadata(LabelledMetadata, frozen=True):
    annotations: dict[str, str] = field(default_factory=dict)


class _PodStatus(Part, frozen=True):
    phase: str = "Pending"
    address: str = field(default="", name="hostIP")
    conditions: tuple[Condition, ...] = ()


class Pod(Part, frozen=True):
    """A pod of Cilia's control plane."""

    metadata: _AnnotatedMetadata
    spec: PodSpec
    status: _PodStatus = _PodStatus()

    @property
    def component(self) -> str:
        """Name of its component."""
        return self.metadata.labels.get(COMPONENT_LABEL, "")

    @property
    def is_running(self) -> bool:
        """Whether its containers have started."""
        return self.status.phase == "Running"

    @property
    def has_ended(self) -> bool:
        """Whether its containers have stopped for good."""
        return self.status.phase in ("Succeeded", "Failed")

    @property
    def is_ready(self) -> bool:
        """Whether its readiness probes pass."""
        return Condition("Ready", "True") in self.status.conditions

    @property
    def is_staying(self) -> bool:
        """Whether it has a node, and is neither terminating nor a rescue pod."""
        is_leaving = self.metadata.deletion_timestamp or self.has_ended or self.component == RESCUE_COMPONENT
        return bool(self.spec.node_name) and not is_leaving


class _Template(Part, frozen=True):
    spec: PodSpec


class _DeploymentSpec(Part, frozen=True):
    template: _Template
    replicas: int = 1


class Deployment(Part, frozen=True):
    """A Deployment of Cilia's control plane."""

    metadata: _AnnotatedMetadata
    spec: _DeploymentSpec

    @property
    def max_replicas(self) -> int:
        """Number of replicas if there are enough nodes; 0 if the manager does not scale it."""
        text = self.metadata.annotations.get(MAX_REPLICAS_ANNOTATION, "")
        return int(text) if text.isdecimal() else 0


class _ReplicaSetSpec(Part, frozen=True):
    replicas: int = 1


class ReplicaSet(Part, frozen=True):
    """One revision of a Deployment."""

    metadata: _AnnotatedMetadata
    spec: _ReplicaSetSpec
