"""An in-memory Kubernetes node, with a container runtime, a workload table and its reconciler."""

from pathlib import Path
from typing import Any, Final

from cilia.contracts.workloads import Workload, WorkloadKey
from services.agent.core.endpoint.store import Pod
from services.agent.features.workloads.pods import KubernetesPods
from services.agent.features.workloads.reconciler import LabelReconciler
from tests.unit.agent.core.endpoint.node import NODE
from tests.unit.agent.features.cni.calls import CniResult, Runtime
from tests.unit.agent.tables import MirroredTable

WAIT_SECONDS: Final = 10.0


def row(uid: str = "one", **labels: str) -> Workload:
    """Return the row of a pod."""
    return Workload(uid, tuple(sorted(labels.items())), (("team", "a"),), "buyer")


class Kubelet:
    """Kubernetes as one agent meets it; ``labels.run`` is the test's to run."""

    def __init__(self, directory: Path) -> None:
        self.table = MirroredTable[WorkloadKey, Workload]()
        self.pods = KubernetesPods(self.table.subscriber, NODE, WAIT_SECONDS)
        self.runtime = Runtime(directory, self.pods)
        self.node = self.runtime.node
        self.labels = LabelReconciler(self.node.endpoints, self.node.lifecycle, self.pods.row_of)

    def tell(self, workload: Workload | None, name: str = "web-0") -> None:
        """Have a pod's row arrive, or go."""
        key = WorkloadKey(NODE, "shop", name)
        self.table.commit({key: workload} if workload else {}, [] if workload else [key], shard=NODE)
        self.labels.update_desired(self.node.endpoints)

    async def add(
        self, container: str = "one", uid: str = "one", name: str = "web-0", more: str = "", **members: Any
    ) -> CniResult:
        """Call ADD as containerd does."""
        arguments = f"IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME={name};K8S_POD_UID={uid};{more}"
        return await self.runtime.call("ADD", container, arguments=arguments, **members)

    def pod(self, container: str = "one") -> Pod:
        """Return a container's endpoint."""
        return self.runtime.pods()[f"cilia/{container}/eth0"]

    def app(self, container: str = "one") -> str:
        """Return the label ``app`` of the identity that the programs know a container by."""
        identity = self.node.kernel.table[self.pod(container).address_ints[0]][0]
        (labels,) = (labels for labels, each in self.node.services.identities.items() if each == identity)
        return next(label.removeprefix("k8s:app=") for label in labels if label.startswith("k8s:app="))
