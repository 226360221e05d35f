"""Runs the chart's control-plane pods as local processes on loopback addresses.

Each is PID 1 of a namespace, as in a container. Local directories replace its volumes' mount paths.
"""

import asyncio
import base64
import json
import re
import subprocess
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from cilia.contracts.servers import SERVERS_CONFIG_MAP, SERVERS_FILE, Servers
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from laboratory.kubernetes.apiserver import ApiServer
from laboratory.programs.servers import free_port
from tests.kubernetes.installation.chart import Json, environment, expand, render
from tools.tree import ROOT

PORTS = {
    name: free_port() for name in ("nats", "natsRoutes", "natsMonitor", "issuer", "etcd", "etcdPeers", "etcdMetrics")
}
_MOUNTED = re.compile(r"(?<![\w./])/(?=(?:pki|etcd)\b)")


@dataclass
class Host:
    """A node of the control plane."""

    name: str
    address: str
    root: Path
    apiserver: ApiServer
    processes: ExitStack = field(default_factory=ExitStack)

    def run(self, container: Json, **more: str) -> "subprocess.Popen[bytes]":
        """Start a container, which ends with the node."""
        variables = environment(container, self.name, self.address)
        command = [self._here(expand(word, variables)) for word in container["command"]]
        inherited = self.apiserver.environment
        variables |= {"PATH": f"{inherited['PATH']}:{ROOT / 'deploy'}", "PYTHONPATH": str(ROOT), **more}
        self.root.mkdir(exist_ok=True)
        with (self.root / f"{container['name']}.log").open("ab") as log:
            alone = ("unshare", "--pid", "--fork", "--kill-child", *command)
            process = subprocess.Popen(alone, env=variables, stdout=log, stderr=log)
        self.processes.enter_context(process)
        self.processes.callback(process.kill)
        return process

    def mount_secret(self, name: str, path: str) -> Path:
        """Put a Secret's files into a directory, once there is one."""
        self.apiserver.kubectl("wait", "--for=create", f"secret/{name}", f"--namespace={NAMESPACE}", "--timeout=120s")
        (self.root / path).mkdir(parents=True)
        for file, data in self.apiserver.get("secret", name, f"--namespace={NAMESPACE}")["data"].items():
            (self.root / path / file).write_bytes(base64.b64decode(data))
        return self.root / path

    def _here(self, text: str) -> str:
        """Return a text with this node's paths, and with its own loopback address."""
        own = re.sub(r"(http:\W+)127\.0\.0\.1", rf"\g<1>{self.address}", text)
        return _MOUNTED.sub(f"{self.root}/", own)


class Installation:
    """The chart's objects in an API server. Its methods act as scheduler and kubelet."""

    def __init__(self, apiserver, directory, stack):
        self.apiserver, self._directory, self._stack = apiserver, directory, stack
        given = {"apiServers": [apiserver.url], "ports": PORTS, "issuer": {"port": free_port()}}
        self.objects = render(apiserver, given | {"etcd": {"rebuildSeconds": 1}})
        apiserver.apply(*self.objects.values())
        self._kubeconfig = str(apiserver.kubeconfig_for(NAMESPACE, "cilia-issuer"))

    def kubectl(self, *words):
        return self.apiserver.kubectl(f"--namespace={NAMESPACE}", *words)

    def set_status(self, name, **status):
        self.kubectl("patch", name, "--subresource=status", "--type=merge", "-p", json.dumps({"status": status}))

    def add_node(self, number):
        host = Host(f"node{number}", f"127.0.0.{number}", self._directory / str(number), self.apiserver)
        self._stack.enter_context(host.processes)
        (host.root / "etcd/data").mkdir(0o700, parents=True)
        metadata = {"name": host.name, "labels": {"kubernetes.io/os": "linux"}}
        status = {"addresses": [{"type": "InternalIP", "address": host.address}]}
        self.apiserver.apply({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status})
        return host

    def schedule(self, host, workload="Deployment/cilia-server"):
        template, name = self.objects[workload]["spec"]["template"], f"{workload.partition('/')[2]}-{host.name}"
        metadata = template["metadata"] | {"name": name, "namespace": NAMESPACE}
        spec = template["spec"] | {"nodeName": host.name}
        self.apiserver.apply({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
        return name

    def start(self, host, pod):
        spec = json.loads(self.kubectl("get", "pod", pod, "-o", "json"))["spec"]
        containers = {each["name"]: each for each in (*spec["initContainers"], *spec["containers"])}
        self.set_status(f"pod/{pod}", phase="Running", hostIP=host.address, hostIPs=[{"ip": host.address}])
        # All connections come from 127.0.0.1, and not from the address in the peer's certificate.
        host.run(containers["etcd"], ETCD_EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION="true")
        host.run(containers["nats"])
        host.run(
            containers["manager"],
            CILIA_REPLICA=pod,
            CILIA_API_KUBECONFIG=self._kubeconfig,
            CILIA_DIRECTORY=str(host.root / "pki"),
            CILIA_STATE_DIRECTORY=str(host.root / "etcd/data"),
            CILIA_NATS_MONITOR=f"{host.address}:{PORTS['natsMonitor']}",
        )

    def servers(self):
        text = self.kubectl("get", "configmap", SERVERS_CONFIG_MAP, "--ignore-not-found", "-o", "json")
        return msgspec.json.decode(json.loads(text)["data"][SERVERS_FILE], type=Servers) if text else Servers(epoch="")

    async def wait_for_voter(self, host, *, after=""):
        async with asyncio.timeout(180):
            while True:
                servers = self.servers()
                if servers.etcd == (f"{host.address}:{PORTS['etcd']}",) and servers.epoch != after:
                    return servers
                await asyncio.sleep(1)

    def connect(self, host, servers, seconds=30):
        endpoint = f"{host.address}:{PORTS['etcd']}"
        config = EtcdConfig(endpoints=(endpoint,), tls=host.root / "pki/keeper", server_name=servers.server_name)
        return connect_kvstore(config, timeout_seconds=seconds)
