"""Runs a Kubernetes test node: containerd and kubelet in their own namespaces and cgroup.

node.sh is the node's PID 1. When it exits, the node's processes, mounts and pinned maps disappear.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.layout import Layout, netns_path
from cilia.cli.localcluster.namespaces import ip
from cilia.cli.localcluster.state import UnderlayNode
from laboratory.errors import CommandFailed
from laboratory.kubernetes.apiserver import command_line
from laboratory.kubernetes.binaries import find_containerd
from laboratory.kubernetes.daemon import Daemon
from laboratory.ownership import record_as_owned
from laboratory.runtimes.cgroups import CGROUPS, remove_empty
from laboratory.runtimes.image import IMAGE as PAUSE
from laboratory.wait import block_until

BOOT: Final = Path(__file__).with_suffix(".sh")
UNSHARE: Final = "unshare --mount --propagation private --pid --mount-proc --cgroup --ipc --uts --fork --kill-child"
DNS: Final = "10.96.0.10"
"""The pods' DNS server address. Nothing listens there unless a test starts a server."""
CPU_SHARES: Final = 4096
"""The CPU weight of four processes. By default, an entire node would weigh as much as one."""
STATIC_PODS: Final = "/etc/kubernetes/manifests"
CONTAINERD: Final = f"""
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{PAUSE}"
  restrict_oom_score_adj = true
  disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "/opt/cni/bin"
  conf_dir = "/etc/cni/net.d"
"""
KUBELET: Final = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "cgroupDriver": "cgroupfs",
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": ["none"],
    "clusterDNS": [DNS],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    "staticPodPath": STATIC_PODS,
    "maxPods": 150,
    "makeIPTablesUtilChains": False,
    # The node shares the machine, so kubelet must accept its swap, disk usage and limits.
    "failSwapOn": False,
    "oomScoreAdj": 0,
    "evictionHard": {"memory.available": "100Mi"},
    "imageGCHighThresholdPercent": 100,
    "localStorageCapacityIsolation": False,
}


class Node:
    """Node, running or not.

    Args:
        directory: The cluster's; the node's disk is below it.
    """

    def __init__(self, layout: Layout, underlay: UnderlayNode, directory: Path) -> None:
        self.underlay, self.name = underlay, underlay.name
        self.network = layout.namespace(underlay.name)
        """Name of its network namespace, and of its cgroup."""
        self.disk = directory / underlay.name
        self._daemon = Daemon(directory, underlay.name)

    def path(self, inside: str) -> Path:
        """Return the path under which a file of the running node is visible from outside."""
        return Path(f"/proc/{self._first_process()}/root{inside}")

    def prepare(self, kubeconfig: Path, taint: str = "") -> None:
        """Write its settings; it registers with a taint of the key ``taint``, if there is one."""
        settings = self.disk / "etc"
        for directory in ("containerd", "kubernetes/manifests"):
            (settings / directory).mkdir(parents=True, exist_ok=True)
        taints = [{"key": taint, "effect": "NoSchedule"}] if taint else []
        (settings / "containerd/config.toml").write_text(CONTAINERD)
        (settings / "kubernetes/kubelet.json").write_text(json.dumps({**KUBELET, "registerWithTaints": taints}))
        shutil.copy(kubeconfig, settings / "kubernetes/kubelet.conf")

    def boot(self) -> None:
        """Start it in its network namespace, and wait until containerd answers."""
        mac = ":".join(f"{byte:02x}" for byte in (2, 0, *IPv4Address(self.underlay.ipv4).packed))
        ip(f"-n {self.network}", [f"link set eth0 address {mac}"])  # the same after each boot
        self._create_cgroups()
        network = ("nsenter", f"--net={netns_path(self.network)}")
        boot = (*_with_containerd(), str(BOOT), self.name, str(self.disk), *self._kubelet_command())
        self._daemon.start([*self._join_cgroups(), *network, *UNSHARE.split(), *boot])
        block_until(lambda: self.path("/run/booted").exists())

    def power_off(self) -> None:
        """Kill all of the node's processes. Its disk is kept."""
        self._daemon.kill()
        block_until(self._remove_cgroups)

    def restart_kubelet(self) -> None:
        """Kill kubelet, which starts again."""
        self.run("sh", "-c", "kill -KILL $(cat /run/kubelet.pid)")

    @contextmanager
    def kube_proxy(self, mode: str, pod_networks: Sequence[str]) -> Iterator[None]:
        """Run kube-proxy with its default rules during the block, and remove them afterwards."""
        options = {
            "kubeconfig": "/etc/kubernetes/kubelet.conf",
            "proxy-mode": mode,
            "cluster-cidr": ",".join(pod_networks),
            "conntrack-max-per-core": 0,  # It would set these two for the whole machine.
            "oom-score-adj": 0,
        }
        script = '"$@" >>/var/log/kube-proxy.log 2>&1 & echo $!'
        pid = self.run("sh", "-c", script, "sh", *command_line("kube-proxy", options)).strip()
        try:
            yield
        finally:
            self.run("kill", "-KILL", pid)
            self.run("nft", "flush", "ruleset")

    def enter(self) -> list[str]:
        """Return the prefix of a command that runs on the node."""
        return [*self._join_cgroups(), "nsenter", f"--target={self._first_process()}", "--all", *_with_containerd()]

    def run(self, *command: str, source: Path = Path("/dev/null")) -> str:
        """Run a command on the node, with a file of this machine as input; return its output.

        Raises:
            CommandFailed: It ended with an error.
        """
        with source.open("rb") as given:
            done = subprocess.run([*self.enter(), *command], stdin=given, capture_output=True, text=True, check=False)
        if done.returncode:
            raise CommandFailed(command, done)
        return done.stdout

    def ctr(self, *arguments: str, source: Path = Path("/dev/null")) -> str:
        """Run ctr in kubelet's containerd namespace."""
        return self.run("ctr", "-n", "k8s.io", *arguments, source=source)

    def containers(self) -> dict[str, int]:
        """Return the running containers: ID -> PID in the node's PID namespace."""
        rows = (line.split() for line in self.ctr("tasks", "list").splitlines())
        return {row[0]: int(row[1]) for row in rows if row[2] == "RUNNING"}

    def _kubelet_command(self) -> list[str]:
        options = {
            "config": "/etc/kubernetes/kubelet.json",
            "kubeconfig": "/etc/kubernetes/kubelet.conf",
            "node-ip": f"{self.underlay.ipv4},{self.underlay.ipv6}",
        }
        return command_line("kubelet", options)

    def _first_process(self) -> int:
        def children() -> list[str]:
            self._daemon.check()
            pid = self._daemon.pid
            return Path(f"/proc/{pid}/task/{pid}/children").read_text().split()

        return int(block_until(children)[0])

    def _create_cgroups(self) -> None:
        record_as_owned(self.network)
        for hierarchy in _hierarchies():
            own = hierarchy / self.network
            own.mkdir(exist_ok=True)
            for name in ("cpuset.cpus", "cpuset.mems"):  # must be set before a process can join
                if (own / name).exists():
                    (own / name).write_text((hierarchy / name).read_text())
            if (own / "cpu.shares").exists():
                (own / "cpu.shares").write_text(str(CPU_SHARES))

    def _join_cgroups(self) -> list[str]:
        """Return the prefix that moves a command to the node's cgroups."""
        files = " ".join(str(hierarchy / self.network / "cgroup.procs") for hierarchy in _hierarchies())
        return ["sh", "-ec", f'for file in {files}; do echo $$ >$file; done; exec "$@"', "sh"]

    def _remove_cgroups(self) -> bool:
        remove_empty(self.network)
        return not any((hierarchy / self.network).exists() for hierarchy in _hierarchies())


def _with_containerd() -> list[str]:
    """Return the prefix that makes a command find the nodes' containerd before the machine's."""
    return ["env", f"PATH={find_containerd()}:{os.environ['PATH']}"]


def _hierarchies() -> list[Path]:
    """Return where cgroups are mounted."""
    return [path for path in CGROUPS.iterdir() if (path / "cgroup.procs").exists() and not path.is_symlink()]
