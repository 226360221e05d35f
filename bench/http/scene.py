"""Sets up the cluster of the HTTP benchmarks, with a client and an nginx server on each node.

An HTTP policy rule applies to two of the servers.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.pod import Pod
from laboratory.dns.servers import inside
from laboratory.policies import Policies
from laboratory.programs.envoy import envoy_path
from laboratory.programs.nginx import nginx_command
from laboratory.wait import block_until

WITHOUT_FLOWS, WITH_FLOWS, WITHOUT_RULES = NODES = ("node1", "node2", "node3")
PORT: Final = 80
ALLOWED: Final = "/public/.*"


@dataclass(frozen=True, slots=True)
class Scene:
    """The cluster, and its pods by node."""

    cluster: LocalCluster
    clients: dict[str, Pod]
    servers: dict[str, Pod]
    first_processes: set[str]
    """Processes of the node without rules, before there was any policy."""

    def status(self, node: str, path: str) -> int:
        """Return the status that a node's client gets from its server."""
        curl = ("curl", "-s", "-m", "10", "--noproxy", "*", "-o", os.devnull, "-w", "%{http_code}")
        return int(subprocess.check_output(inside(self.clients[node], *curl, f"{self.servers[node].ipv4}{path}")))


def policy(app: str, *, port: int = PORT, path: str = "") -> str:
    """Return a policy that lets clients reach a port, and with a path only for that GET."""
    rules = {"rules": {"http": [{"method": "GET", "path": path}]}} if path else {}
    ports = {"ports": [{"port": str(port), "protocol": "TCP"}], **rules}
    ingress = {"fromEndpoints": [{"matchLabels": {"app": "client"}}], "toPorts": [ports]}
    spec = {"endpointSelector": {"matchLabels": {"app": app}}, "ingress": [ingress]}
    metadata = {"name": app, "namespace": "bench"}
    return json.dumps({"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": metadata, "spec": spec})


def node_processes(cluster: LocalCluster, node: str) -> set[str]:
    """Return the processes in a node's network namespace, where Envoy's supervisor would run."""
    return set(subprocess.check_output(["ip", "netns", "pids", cluster.layout.namespace(node)], text=True).split())


@contextmanager
def serving(pod: Pod, command: Sequence[str]) -> Iterator[int]:
    """Run a server in a pod, and yield its PID. Like Cilia's Envoy, it has its own session."""
    with subprocess.Popen(inside(pod, *command), stdout=sys.stderr, start_new_session=True) as process:
        try:
            block_until(lambda: subprocess.check_output(inside(pod, "ss", "-Hltn")))
            yield process.pid
        finally:
            process.kill()


@contextmanager
def open_scene() -> Iterator[Scene]:
    """Start the cluster and its servers, and check that the rule is enforced."""
    settings = {"proxy-envoy": str(envoy_path()), "proxy-workers": "1"}
    with TemporaryDirectory() as directory, ExitStack() as stack:
        cluster = LocalCluster.up(f"bench-{os.getpid()}", nodes=len(NODES), agent_settings=settings)
        stack.callback(cluster.down)
        cluster.restart(f"agent/{WITHOUT_FLOWS}", settings={"proxy-flows": "false"})
        clients = {node: cluster.pod(node, "bench", f"client-{node}", {"app": "client"}) for node in NODES}
        servers = {node: cluster.pod(node, "bench", f"web-{node}", {"app": node}) for node in NODES}
        scene = Scene(cluster, clients, servers, node_processes(cluster, WITHOUT_RULES))
        for node in NODES:
            stack.enter_context(serving(servers[node], nginx_command(Path(directory), [PORT])))
            Policies(cluster).apply(policy(node, path="" if node == WITHOUT_RULES else ALLOWED))
        if [scene.status(node, "/admin") for node in NODES] != [403, 403, 200]:
            raise RuntimeError("the HTTP rule is not enforced, so another path would be measured")
        yield scene
