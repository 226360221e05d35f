"""Runs etcd, the API server, the controller-manager and the scheduler of the test cluster.

They are plain processes in the hub, the network namespace whose bridge connects the nodes.
"""

import json
import shutil
import subprocess
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.layout import HUB_ADDRESS, Layout, netns_path
from cilia.runtime.net.netns import inside
from laboratory.kubernetes.apiserver import SERVICE_CIDRS, command_line, is_ready, server_command
from laboratory.kubernetes.credentials import Credentials
from laboratory.kubernetes.daemon import Daemon
from laboratory.wait import block_until

PORT: Final = 6443
URL: Final = f"https://{HUB_ADDRESS}:{PORT}"
SPARE_ADDRESS: Final = HUB_ADDRESS + 1
"""An unassigned address that the API server's certificate also covers."""
SERVICE_ADDRESS: Final = "10.96.0.1"
"""ClusterIP of the service ``kubernetes``."""
POD_CIDRS: Final = ("10.244.0.0/16", "fd00:244::/48")
ETCD: Final = "http://127.0.0.1:2379"
ETCD_FOR_NODES: Final = f"http://{HUB_ADDRESS}:2379"
ETCD_OPTIONS: Final = ("--unsafe-no-fsync", "--experimental-watch-progress-notify-interval=5s")
"""The second option, which kubeadm also sets, keeps the watch caches of idle kinds current."""
START_SECONDS: Final = 180.0


class ControlPlane:
    """etcd, API server, controller-manager and scheduler; all act as the administrator."""

    def __init__(self, layout: Layout, directory: Path) -> None:
        self.credentials = Credentials(directory / "credentials")
        self.kubeconfig = self.credentials.kubeconfig("admin")
        self.enter = ("nsenter", f"--net={netns_path(layout.hub)}")
        self.etcd, self.apiserver = Daemon(directory, "etcd"), Daemon(directory, "apiserver")
        self._controllers, self._scheduler = Daemon(directory, "controllers"), Daemon(directory, "scheduler")
        self._hub, self._data = netns_path(layout.hub), directory / "etcd"

    def prepare(self) -> None:
        """Make its credentials."""
        self.credentials.create([str(HUB_ADDRESS), str(SPARE_ADDRESS), SERVICE_ADDRESS])
        self.credentials.write_kubeconfig("admin", URL, self.credentials.admin_token)

    def start(self, advertised: IPv4Address = HUB_ADDRESS, *, is_backend: bool = True) -> None:
        """Start what doesn't run, and wait until the API server is ready.

        Args:
            advertised: Backend of the service ``kubernetes``.
            is_backend: False leaves that Service to other API servers.
        """
        if not self.etcd.pid:
            urls = (f"--listen-client-urls={ETCD},{ETCD_FOR_NODES}", f"--advertise-client-urls={ETCD}")
            self.etcd.start([*self.enter, "etcd", f"--data-dir={self._data}", *urls, *ETCD_OPTIONS])
        if not self.apiserver.pid:
            options = {
                "etcd-servers": ETCD,
                "advertise-address": advertised,
                "endpoint-reconciler-type": "lease" if is_backend else "none",
                "secure-port": PORT,
                "kubelet-preferred-address-types": "InternalIP",
            }
            self.apiserver.start([*self.enter, *server_command(self.credentials, options)])
        block_until(self._is_ready, seconds=START_SECONDS)
        client = {"kubeconfig": self.kubeconfig, "leader-elect": "false", "secure-port": 0}
        if not self._scheduler.pid:
            self._scheduler.start([*self.enter, *command_line("kube-scheduler", client)])
        if not self._controllers.pid:
            duties = {
                "allocate-node-cidrs": "true",
                "cluster-cidr": ",".join(POD_CIDRS),
                "service-cluster-ip-range": ",".join(SERVICE_CIDRS),
                "root-ca-file": self.credentials.authority,
                "service-account-private-key-file": self.credentials.signing_key,
                "flex-volume-plugin-dir": self._data.with_name("volume-plugins"),
            }
            self._controllers.start([*self.enter, *command_line("kube-controller-manager", {**client, **duties})])

    def kill(self) -> None:
        """Kill all four processes with SIGKILL."""
        for daemon in (self._controllers, self._scheduler, self.apiserver, self.etcd):
            daemon.kill()

    def etcdctl(self, *arguments: str) -> str:
        """Run etcd's client, and return its output."""
        return subprocess.run([*self.enter, "etcdctl", *arguments], check=True, capture_output=True, text=True).stdout

    def compact(self) -> None:
        """Compact etcd up to its current revision."""
        (status,) = json.loads(self.etcdctl("endpoint", "status", "-w", "json"))
        self.etcdctl("compact", "--physical", str(status["Status"]["header"]["revision"]))

    def restore(self, snapshot: Path) -> None:
        """Restart the control plane from an etcd snapshot, which moves revisions backwards."""
        self.kill()
        shutil.rmtree(self._data)
        self.etcdctl("snapshot", "restore", str(snapshot), f"--data-dir={self._data}")
        self.start()

    def _is_ready(self) -> bool:
        self.etcd.check()
        self.apiserver.check()
        with inside(self._hub):
            return is_ready(self.credentials, str(HUB_ADDRESS), PORT)
