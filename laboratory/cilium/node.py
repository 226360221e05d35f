"""Runs Cilium's agent on one node of a local underlay, with etcd and without Kubernetes.

The node has its own /run, BPF file system and cgroup root (sandbox.sh). The machine's root file
system and global sysctls are read-only there. Policies and Services reach the agent as files.
"""

import json
import os
import socket
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, Final

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.layout import Layout
from cilia.cli.localcluster.procfs import is_running
from cilia.cli.localcluster.state import StartedProcess, UnderlayNode
from cilia.runtime.errors import Failure
from laboratory.balancing.manifests import Manifest
from laboratory.runtimes.plugin import Plugin
from laboratory.wait import PATIENCE_SECONDS, block_until

CONTENT: Final = ("cilium-agent", "cilium-cni", "clang", "bpf/bpf_lxc.c")
"""The files that the directory of Cilium's programs must have."""
STARTUP_SECONDS: Final = 180.0
STANDALONE: Final = {
    "enable-k8s": "false",
    "kvstore": "etcd",
    "identity-allocation-mode": "kvstore",
    "lib-dir": "/run/lib",
    "static-cnp-path": "/run/policies",
    "lb-state-file": "/run/services/state.json",
    "devices": "eth0",
    "enable-ipv6": "false",
    "enable-gops": "false",
    # These need programs besides those of CONTENT.
    "external-envoy-proxy": "true",
    "disable-envoy-version-check": "true",
    "enable-health-checking": "false",
    "enable-endpoint-health-checking": "false",
}
_ENVIRONMENT: Final = ("PATH=/run/programs:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/run/tmp", "TMPDIR=/run/tmp")


class CiliumFailed(Failure):
    """Cilium is incomplete, has exited, or has refused a request."""


def check_directory(programs: Path) -> None:
    """Raise CiliumFailed unless the directory has all files of CONTENT."""
    if missing := [name for name in CONTENT if not (programs / name).exists()]:
        raise CiliumFailed(f"Cilium's directory {programs} lacks {', '.join(missing)}; see docs/performance/cilium.md")


class CiliumNode:
    """A node on which Cilium's agent can be started and stopped. See :func:`cilium_node`."""

    def __init__(self, layout: Layout, member: UnderlayNode, sandbox: StartedProcess) -> None:
        self._layout, self._member = layout, member
        self._network = layout.namespace(member.name)
        self._agent: StartedProcess | None = None
        self.root = Path(f"/proc/{sandbox.pid}/root")
        """The node's view of the file system."""
        self.enter = ("nsenter", f"--target={sandbox.pid}", "--mount", "--cgroup", "--ipc", "--net")
        """Prefix that runs a command on the node."""
        self.plugin = Plugin(Path("/run/programs/cilium-cni"), {"name": "cilium"}, self._network, self.enter)

    @property
    def agent(self) -> StartedProcess:
        """The agent that was started last."""
        assert self._agent, "no agent was started"
        return self._agent

    def start(self, settings: Mapping[str, str]) -> None:
        """Start the agent without waiting. ``settings`` are flags, and include ``ipv4-range``."""
        own = {"ipv4-node": self._member.ipv4, "kvstore-opt": f"etcd.address=http://{self._layout.etcd}"}
        flags = (f"--{name}={value}" for name, value in {**STANDALONE, **own, **settings}.items())
        inherited = (f"--unset={name}" for name in os.environ if name.upper().endswith("_PROXY") or "CILIUM" in name)
        environment = ("env", *inherited, *_ENVIRONMENT, f"K8S_NODE_NAME={self._member.name}")
        command = (*self.enter, *environment, "cilium-agent", *flags)
        self._agent = processes.start(self._layout, f"cilium/{self._member.name}", self._network, command)

    def stop(self) -> None:
        """Stop the agent. Its programs keep forwarding."""
        if self._agent:
            processes.terminate([self._agent], grace_seconds=10)

    def wait_until_ready(self) -> None:
        """Wait until the agent has programmed all endpoints. Raises CiliumFailed if it exits."""

        def is_ready() -> bool:
            _check_running(self._layout, f"cilium/{self._member.name}", self.agent)
            try:
                states = {each["status"]["state"] for each in self.call("GET", "endpoint")}
                return states == {"ready"} and self.call("GET", "healthz")["cilium"]["state"] == "Ok"
            except (OSError, HTTPException, CiliumFailed):
                return False

        block_until(is_ready, seconds=STARTUP_SECONDS, poll_seconds=0.25)

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Call the agent's REST API, and return the decoded response. Raises CiliumFailed."""
        with closing(HTTPConnection("localhost")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(PATIENCE_SECONDS)
            connection.sock.connect(str(self.root / "run/cilium/cilium.sock"))
            text = None if body is None else json.dumps(body)
            connection.request(method, f"/v1/{path}", text, {"Content-Type": "application/json"})
            response = connection.getresponse()
            content = response.read().decode()
        if response.status >= 300:
            raise CiliumFailed(f"Cilium on {self._member.name} refused {method} {path}: {response.status} {content}")
        return json.loads(content or "null")

    def label(self, address: str, namespace: str, labels: Mapping[str, str]) -> None:
        """Label a new pod. Without Kubernetes, the plugin gives it only ``reserved:init``."""
        implied = {"io.kubernetes.pod.namespace": namespace, "io.cilium.k8s.policy.cluster": "default"}
        texts = [f"k8s:{key}={value}" for key, value in {**implied, **labels}.items()]
        self.call("PATCH", f"endpoint/ipv4:{address}", {"state": "waiting-for-identity", "labels": texts})

    def write_policy(self, policy: Manifest) -> None:
        """Add or replace a policy, without waiting for the agent."""
        self._write(f"policies/{policy['metadata']['name']}.yaml", policy)

    def write_services(self, services: Sequence[Manifest], slices: Sequence[Manifest]) -> None:
        """Replace all Services and EndpointSlices, without waiting for the agent."""
        self._write("services/state.json", {"services": services, "endpoints": slices})

    def _write(self, name: str, document: object) -> None:
        """Write a file atomically, because the agent exits if it reads half a policy."""
        draft = self.root / "run/tmp/draft"
        draft.write_text(json.dumps(document))
        draft.replace(self.root / "run" / name)


@contextmanager
def cilium_node(programs: Path, layout: Layout, member: UnderlayNode, cgroup: Path) -> Iterator[CiliumNode]:
    """Prepare an existing node for Cilium during the block. The caller starts the agent.

    Args:
        cgroup: The cgroup that Cilium sees as the root. It load-balances only the sockets in there.

    Raises:
        CiliumFailed: A program is missing, or the node cannot be isolated.
    """
    check_directory(programs)
    name, directory = f"sandbox/{member.name}", layout.directory / "cilium" / member.name
    for watched in ("policies", "services"):
        (directory / watched).mkdir(parents=True)
    command = ("sh", Path(__file__).with_name("sandbox.sh"), directory, programs.resolve(), cgroup)
    sandbox = processes.start(layout, name, layout.namespace(member.name), tuple(map(str, command)))
    node = CiliumNode(layout, member, sandbox)

    def is_prepared() -> bool:
        _check_running(layout, name, sandbox)
        return (directory / "ready").exists()

    try:
        block_until(is_prepared)
        node.write_services((), ())
        yield node
    finally:
        node.stop()
        processes.terminate([sandbox])


def _check_running(layout: Layout, name: str, process: StartedProcess) -> None:
    if not is_running(process):
        raise CiliumFailed(f"{name} has exited; its log ends with:\n{layout.log(name).read_text()[-3000:]}")
