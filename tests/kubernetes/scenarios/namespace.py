"""A Kubernetes namespace for one test, with helpers to create objects and send requests
from pods.
"""

from typing import Any, Final

from cilia.cli.localcluster.machine import Machine
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.wait import block_until
from tests.kubernetes.scenarios.manifests import Manifest

SECONDS: Final = 300
TIMEOUT: Final = f"--timeout={SECONDS}s"


class Namespace:
    """Namespace that exists."""

    def __init__(self, cluster: KubernetesCluster, name: str) -> None:
        self.cluster, self.name = cluster, name

    def kubectl(self, *arguments: str) -> str:
        """Run kubectl in it."""
        return self.cluster.kubectl("-n", self.name, *arguments)

    def apply(self, *objects: Manifest) -> None:
        """Create or change objects in it."""
        self.cluster.apply(*({**each, "metadata": {**each["metadata"], "namespace": self.name}} for each in objects))

    def get(self, *arguments: str) -> Any:
        """Return what ``kubectl get`` finds in it."""
        return self.cluster.get("-n", self.name, *arguments)

    def start(self, *pods: Manifest) -> list[Machine]:
        """Create pods, and return them when they are ready."""
        self.apply(*pods)
        return [self.pod(each["metadata"]["name"]) for each in pods]

    def pod(self, name: str) -> Machine:
        """Return a pod when it is there and ready."""
        self.kubectl("wait", "--for=create", f"pod/{name}", TIMEOUT)
        self.kubectl("wait", "--for=condition=Ready", f"pod/{name}", TIMEOUT)
        return block_until(lambda: self._machine(self.get("pod", name)), seconds=SECONDS)  # type: ignore[return-value]

    def restarted(self, name: str) -> Machine:
        """Return a pod when it is ready in its second sandbox."""
        self.kubectl("wait", "--for=jsonpath={.status.containerStatuses[0].restartCount}=1", f"pod/{name}", TIMEOUT)
        return self.pod(name)

    def names(self, app: str) -> set[str]:
        """Return the names of an app's pods."""
        return {each["metadata"]["name"] for each in self.get("pods", "-l", f"app={app}")["items"]}

    def cluster_ips(self, service: str) -> list[str]:
        """Return a service's address of each family."""
        return list(self.get("service", service)["spec"]["clusterIPs"])

    def sandbox_failures(self) -> list[str]:
        """Return what kubelet says of the times that it couldn't give a pod its network."""
        return [
            each["message"] for each in self.get("events", "--field-selector=reason=FailedCreatePodSandBox")["items"]
        ]

    def endpoints(self) -> list[str]:
        """Return the names of the endpoints that Cilia has in it."""
        return sorted(self.cluster.cilia("endpoint", "list", "-n", self.name, "-o", "name").split())

    def _machine(self, pod: Manifest) -> Machine | None:
        """Return a pod by the network namespace of its container; None while that doesn't run."""
        node = self.cluster.node(pod["spec"]["nodeName"])
        pid = node.containers().get(pod["status"]["containerStatuses"][0]["containerID"].rpartition("/")[2])
        if pid is None:
            return None
        ipv4, *ipv6 = (each["ip"] for each in pod["status"]["podIPs"])
        return Machine(
            name=pod["metadata"]["name"], ipv4=ipv4, ipv6="".join(ipv6), network=str(node.path(f"/proc/{pid}/ns/net"))
        )
