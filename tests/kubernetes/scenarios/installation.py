"""Helpers that inspect and disrupt Cilia's installation in a Kubernetes cluster."""

import base64
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from cilia.contracts.servers import SERVERS_CONFIG_MAP, SERVERS_FILE, Servers
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.kubernetes.control_plane import POD_CIDRS
from laboratory.kubernetes.node import Node
from laboratory.programs.former_tree import cli_module
from laboratory.wait import block_until
from tests.kubernetes.scenarios.manifests import Manifest
from tests.kubernetes.scenarios.namespace import SECONDS, TIMEOUT, Namespace
from tools.tree import ROOT

NAMESPACE: Final = "cilia-system"
TAINT: Final = "node.cilium.io/agent-not-ready"
COMPONENT: Final = "app.kubernetes.io/component"
VALUES: Final = {
    "ipam.mode": "kubernetes",
    "ipam.ipv4": f"{POD_CIDRS[0]}/24",
    "ipam.ipv6": f"{POD_CIDRS[1]}/64",
    "singleProcess.enabled": "false",  # so that a test can stop one component
    "services.hubble.enabled": "true",
    "services.kubernetes.settings.retaint": "true",
    "services.kubernetes.settings.exports": "true",
    "services.kubernetes.settings.flow_events": "true",
}


class Installation(Namespace):
    """Namespace of Cilia's own pods."""

    def __init__(self, cluster: KubernetesCluster) -> None:
        super().__init__(cluster, NAMESPACE)

    def install(self, *options: str, tree: Path = ROOT) -> None:
        """Install Cilia by the command and chart of a tree."""
        values = (f"--set={name}={value}" for name, value in VALUES.items())
        self.cilia_of(tree, "install", "--wait", *values, *options)
        self.settle()

    def cilia_of(self, tree: Path, *arguments: str) -> str:
        """Run the ``cilia`` command of a built tree."""
        command = (sys.executable, "-P", "-m", cli_module(tree))
        return self.cluster.run("env", f"PYTHONPATH={tree}", *command, "--cluster", "k8s", *arguments)

    def settle(self) -> None:
        """Wait until all of it runs, and says that it is well."""
        self.cluster.cilia("status", "--wait", "--timeout", str(SECONDS))
        self.kubectl("rollout", "status", "deployments,daemonsets", TIMEOUT)

    def pods(self, component: str) -> list[Manifest]:
        """Return the pods of the agent, or of a service, in the order of their nodes."""
        found = self.get("pods", "-l", f"{COMPONENT}={component}")["items"]
        return sorted(found, key=lambda each: each["spec"]["nodeName"])

    def servers(self) -> Servers:
        """Return the list of servers that the manager has published."""
        return msgspec.json.decode(self.get("configmap", SERVERS_CONFIG_MAP)["data"][SERVERS_FILE], type=Servers)

    def voters(self) -> list[Node]:
        """Return the nodes of etcd's voting members."""
        hosts = {each.rpartition(":")[0] for each in self.servers().etcd}
        return [node for node in self.cluster.nodes if node.underlay.ipv4 in hosts]

    def unpack_secret(self, name: str, directory: Path) -> Path:
        """Write a Secret's files into a directory, and return that."""
        directory.mkdir(exist_ok=True)
        for file, data in self.get("secret", name)["data"].items():
            (directory / file).write_bytes(base64.b64decode(data))
        return directory

    def signal(self, name: str, component: str, node: str = "") -> None:
        """Send a signal to the processes of a component, on one node or on all."""
        wanted = f'labels."io.kubernetes.pod.namespace"=={NAMESPACE},labels."io.kubernetes.container.name"=={component}'
        for each in (self.cluster.node(node),) if node else self.cluster.nodes:
            for container in each.containers().keys() & each.ctr("containers", "list", "-q", wanted).split():
                each.ctr("tasks", "kill", "--all", "-s", name, container)

    @contextmanager
    def frozen(self, component: str, node: str = "") -> Iterator[None]:
        """Have a component hang for the block."""
        self.signal("STOP", component, node)
        try:
            yield
        finally:
            self.signal("CONT", component, node)

    def taints(self, node: str) -> set[str]:
        """Return the keys of a node's taints."""
        return {taint["key"] for taint in self.get("node", node)["spec"].get("taints", ())}

    def wait_until_untainted(self, node: str) -> None:
        """Wait until a node is without our taint."""
        block_until(lambda: TAINT not in self.taints(node), seconds=SECONDS)
