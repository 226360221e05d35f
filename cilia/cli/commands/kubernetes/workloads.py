"""Reads Cilia's Deployments and DaemonSets, and decides whether they are rolled out."""

from typing import Final

from msgspec import field

from cilia.cli.commands.kubernetes.objects import ApiStruct, Items
from cilia.cli.commands.kubernetes.pods import ALL_COMPONENTS, COMPONENT_LABEL
from cilia.cli.commands.kubernetes.programs import Programs
from cilia.contracts.servers import Servers

MAX_REPLICAS: Final = "cilia.io/max-replicas"
"""Annotation of the Deployments that the manager scales."""


class _Metadata(ApiStruct, frozen=True):
    name: str
    namespace: str = ""
    generation: int = 0
    labels: dict[str, str] = field(default_factory=dict)
    annotations: dict[str, str] = field(default_factory=dict)


class _Strategy(ApiStruct, frozen=True):
    type: str = ""


class _Spec(ApiStruct, frozen=True):
    replicas: int = 1
    update_strategy: _Strategy = _Strategy()


class _Status(ApiStruct, frozen=True):
    observed_generation: int = 0
    # Deployment
    replicas: int = 0
    updated_replicas: int = 0
    available_replicas: int = 0
    # DaemonSet
    desired_number_scheduled: int = 0
    updated_number_scheduled: int = 0
    number_available: int = 0


class Workload(ApiStruct, frozen=True):
    """A Deployment or a DaemonSet."""

    kind: str
    metadata: _Metadata
    spec: _Spec = _Spec()
    status: _Status = _Status()

    @property
    def component(self) -> str:
        """The component that its pods run, such as ``agent``."""
        return self.metadata.labels.get(COMPONENT_LABEL, "")

    @property
    def awaits_deletion(self) -> bool:
        """Whether it has old pods that keep running until the user deletes them."""
        has_old_pods = self.status.updated_number_scheduled < self.status.desired_number_scheduled
        return has_old_pods and self.spec.update_strategy.type == "OnDelete"


def find_workloads(programs: Programs, *options: str) -> tuple[Workload, ...]:
    """Return Cilia's Deployments and DaemonSets."""
    return programs.get(Items[Workload], "deployments,daemonsets", ALL_COMPONENTS, *options).items


def describe_unfinished(workload: Workload, servers: Servers | None) -> str:
    """Return why a workload is not rolled out, or an empty text if it is."""
    return _describe_pods(workload) or _describe_scale(workload, servers)


def _describe_pods(workload: Workload) -> str:
    """Apply the rules of ``kubectl rollout status``, which refuses the strategy ``OnDelete``."""
    status = workload.status
    if status.observed_generation < workload.metadata.generation:
        return "Kubernetes has not processed the change yet"
    if workload.kind == "DaemonSet":
        wanted, available = status.desired_number_scheduled, status.number_available
        updated = wanted if workload.awaits_deletion else status.updated_number_scheduled
    else:
        wanted, available, updated = workload.spec.replicas, status.available_replicas, status.updated_replicas
    if updated < wanted or available < wanted or status.replicas > wanted:
        return f"{updated} updated and {available} ready of {max(wanted, status.replicas)} pods"
    return ""


def _describe_scale(workload: Workload, servers: Servers | None) -> str:
    """Compare with the manager's list, because a new Deployment is complete with one replica."""
    limit, replicas = workload.metadata.annotations.get(MAX_REPLICAS, ""), workload.spec.replicas
    if not limit.isdecimal():
        return ""
    if servers is None:
        return "no manager has listed the servers yet"
    if replicas < (wanted := min(int(limit), servers.replicas)):
        return f"the manager has not scaled it from {replicas} to {wanted} pods yet"
    if workload.component == "server":
        if len(servers.etcd) != (voters := 3 if replicas >= 3 else 1):
            return f"etcd has {len(servers.etcd)} voting members instead of {voters}"
        if len(servers.nats) < replicas:
            return f"{len(servers.nats)} of {replicas} NATS servers are listed"
    return ""
