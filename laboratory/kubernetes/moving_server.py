"""Moves the API server behind the Service ``kubernetes`` to a new address, for tests.

Each move starts an API server in a given network namespace, and stops the previous one. The
cluster's original API server keeps serving kubelets and controllers, but is no longer a backend of
the Service.
"""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager

from cilia.cli.localcluster.layout import netns_path
from laboratory.kubernetes.apiserver import server_command
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.kubernetes.control_plane import ETCD_FOR_NODES, PORT, START_SECONDS
from laboratory.kubernetes.daemon import Daemon
from laboratory.wait import block_until


class MovingServer:
    """A sequence of API servers, each of which replaces the previous one."""

    def __init__(self, cluster: KubernetesCluster) -> None:
        self._cluster = cluster
        self.daemons: list[Daemon] = []

    def move(self, network: str, address: str) -> None:
        """Start a server, wait until the Service lists it, and stop the previous one gracefully.

        Args:
            network: A network namespace other than the hub's, where the port is taken.
        """
        options = {
            "etcd-servers": ETCD_FOR_NODES,
            "advertise-address": address,
            "secure-port": PORT,
            "shutdown-delay-duration": "10s",  # it leaves the Service first, and keeps serving
        }
        new = Daemon(self._cluster.directory, f"apiserver-{len(self.daemons)}")
        self.daemons.append(new)
        command = server_command(self._cluster.control_plane.credentials, options)
        new.start(["nsenter", f"--net={netns_path(network)}", *command])
        block_until(lambda: self._is_listed(address), seconds=START_SECONDS)
        if len(self.daemons) > 1:
            old = self.daemons[-2]
            pid = old.pid
            assert pid, f"{old.name} has ended early; see {old.log}"
            os.kill(pid, signal.SIGTERM)
            block_until(lambda: not old.pid, seconds=START_SECONDS)

    def _is_listed(self, address: str) -> bool:
        self.daemons[-1].check()
        path = "jsonpath={.endpoints[*].addresses[0]}"
        listed = self._cluster.kubectl("get", "-n", "default", "endpointslice/kubernetes", "-o", path)
        return address in listed.split()


@contextmanager
def moving_server(cluster: KubernetesCluster) -> Iterator[MovingServer]:
    """Leave the Service to a moving server for the block; call its ``move`` first."""
    server, control_plane = MovingServer(cluster), cluster.control_plane
    control_plane.apiserver.kill()
    try:
        control_plane.start(is_backend=False)
        yield server
    finally:
        for daemon in (*server.daemons, control_plane.apiserver):
            daemon.kill()
        control_plane.start()
