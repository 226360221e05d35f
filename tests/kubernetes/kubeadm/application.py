"""An application whose traffic shows whether policy from each source is still enforced.

Clients can send only because of a policy applied with ``cilia``. Servers admit them only because of
a policy in Kubernetes. The stranger is protected only by the enforcement mode ``always``.
"""

import json
import secrets
from collections import Counter
from typing import Final

from cilia.cli.localcluster.machine import Machine
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.wait import block_until
from tests.kubernetes.kubeadm.probe import Probe
from tests.kubernetes.scenarios.manifests import PORT, SERVICE_PORT, Manifest, manifest, pod, service
from tests.kubernetes.scenarios.namespace import SECONDS, Namespace
from tests.kubernetes.scenarios.traffic import SILENCE_SECONDS, fetch

ANY_CLUSTER: Final = {"matchExpressions": [{"key": "io.cilium.k8s.policy.cluster", "operator": "Exists"}]}


def bound_pod(name: str, node: str, app: str = "") -> Manifest:
    """Return a pod that stays on a node, whatever its taints. Its labels need a new identity."""
    made = pod(name, app=app, nodeName=node, tolerations=[{"operator": "Exists"}], automountServiceAccountToken=False)
    made["metadata"]["labels"]["name"] = name
    return made


class Application(Namespace):
    """A new namespace with a client and a stranger on one node, and the servers that they probe."""

    def __init__(self, cluster: KubernetesCluster, node: str, name: str = "") -> None:
        super().__init__(cluster, name or f"test-{secrets.token_hex(3)}")
        self.probes: list[Probe] = []
        self.remotes: list[Application] = []
        """The same application in other clusters, whose clients also probe each new server."""
        self._running: dict[Probe, str] = {}
        cluster.kubectl("create", "namespace", self.name)
        ingress = [{"fromEndpoints": [{"matchLabels": {"app": "client"}, **ANY_CLUSTER}]}]
        spec = {"endpointSelector": {"matchLabels": {"app": "web"}}, "ingress": ingress}
        self.apply(manifest("CiliumNetworkPolicy", "web", spec))
        self.store_policy("egress")
        cluster.cilia("secret", "create", "generic", f"{self.name}/token", f"--from-file=token={__file__}")
        cluster.cilia("policy", "mode", "always", "--wait", "--timeout", str(SECONDS))
        self.client, self.stranger = self.start(bound_pod("client", node), bound_pod("stranger", node))

    def store_policy(self, name: str) -> None:
        """Apply a policy with ``cilia`` that allows egress to the namespace's pods."""
        spec = {"endpointSelector": {}, "egress": [{"toEndpoints": [ANY_CLUSTER]}]}
        policy = manifest("CiliumNetworkPolicy", name, spec)
        policy["metadata"]["namespace"] = self.name
        command = ("cilia", "--cluster", "k8s", "policy", "apply", "-f", "-", "-m", f"{name} of {self.name}")
        self.cluster.run(*command, text=json.dumps(policy))

    def start_server(self, node: str) -> Machine:
        """Start a new server with its own Service, and check that no other pod has its address."""
        name = f"web-{node}-{secrets.token_hex(2)}"
        self.apply(service(name, selector={"name": name}, ipFamilyPolicy="SingleStack"), bound_pod(name, node, "web"))
        server, nodes = self.pod(name), {each.name for each in self.cluster.nodes}
        pods = (each for each in self.get("pods")["items"] if each["spec"]["nodeName"] in nodes)
        assert [each["metadata"]["name"] for each in pods if each["status"].get("podIP") == server.ipv4] == [name]
        return server

    def probe(self, node: str, server: Machine | None = None) -> Machine:
        """Wait until a server answers, by default a new one. From then on, no request may fail."""
        server = server or self.start_server(node)
        frontends = [(server.ipv4, PORT), (self.cluster_ips(server.name)[0], SERVICE_PORT)]
        self.probes.append(self._start_probe(server, frontends))
        self._running[self.probes[-1]] = node
        for remote in self.remotes:
            self.probes.append(remote._start_probe(server, frontends[:1]))
            self._running[self.probes[-1]] = node
        return server

    def _start_probe(self, server: Machine, frontends: list[tuple[str, int]]) -> Probe:
        def server_answers() -> bool:
            return all(fetch(self.client, *each, seconds=SILENCE_SECONDS) for each in frontends)

        block_until(server_answers, seconds=SECONDS)
        return Probe(client=self.client, stranger=self.stranger, server=server, frontends=frontends)

    def stop_probes(self, node: str = "") -> None:
        """End the traffic to the servers on a node, or to all servers."""
        for probe in [each for each, place in self._running.items() if node in {"", place}]:
            del self._running[probe]
            probe.stop()

    @property
    def faults(self) -> list[str]:
        """All failed requests, broken connections and forbidden packets so far."""
        return sorted(fault for probe in self.probes for fault in probe.faults)

    @property
    def counts(self) -> Counter[str]:
        """Totals of the traffic; read them after :meth:`stop_probes`."""
        return sum((probe.counts for probe in self.probes), Counter())

    def check_stored(self) -> None:
        """Check that Cilia has all that was applied with ``cilia``."""
        assert f"{self.name}/egress" in self.cluster.cilia("policy", "list", "-o", "name")
        assert f"{self.name}/token" in self.cluster.cilia("secret", "list", "-o", "name")
        assert self.cluster.cilia("policy", "mode") == "mode always, audit off\n"

    def check_history(self) -> None:
        """Check that the policy history has the application's first change."""
        assert f"egress of {self.name}" in self.cluster.cilia("policy", "history", "--limit=500", "-o", "json")
