"""Encryption, authentication, the tunnel and the mesh."""

import os
import signal
import socket
import struct
from contextlib import ExitStack, chdir, contextmanager
from functools import partial

from cilia.cli.localcluster.mesh import connect, disconnect
from cilia.cli.localcluster.namespaces import ip
from laboratory.cluster import LocalCluster
from laboratory.encryption import encrypt
from laboratory.partitions import Plane, cut
from tests.cluster.encryption.nodes import control_socket, devices_of, dropping_input
from tests.cluster.outages.probes import between_nodes, reaches
from tests.cluster.outages.row import Row, cut_off

AUTHENTICATED = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: vault, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: vault}}
  ingress: [{fromEndpoints: [{}], authentication: {mode: required}}]
"""
NO_REPLY = "the pod network of node. does not reply; .*"


def firewall(match):
    return lambda deployment: dropping_input(deployment.cluster, "node2", match)


@contextmanager
def deleted_device(deployment):
    cluster = deployment.cluster
    ip(f"-n {cluster.layout.namespace('node2')}", [f"link del {name}" for name in devices_of(cluster, "node2")])
    yield


@contextmanager
def dead_wireguard_go(deployment):
    """Kill node2's daemon. Nothing happens if the node uses the kernel's WireGuard."""
    if path := control_socket(deployment.cluster, "node2"):
        with socket.socket(socket.AF_UNIX) as control, chdir(path.parent):
            control.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
            control.connect(path.name)
            control.sendall(b"get=1\n\n")
            _, [(_, _, credentials)], _, _ = control.recvmsg(1, socket.CMSG_SPACE(12))
        pid, _, _ = struct.unpack("3i", credentials)
        assert pid > 1
        os.kill(pid, signal.SIGKILL)
    yield


@contextmanager
def unencrypted(deployment):
    encrypt(deployment.cluster, "disable", "--force")
    try:
        yield
    finally:
        encrypt(deployment.cluster, "enable")


@contextmanager
def with_vault(deployment):
    deployment.vault = deployment.cluster.pod("node2", "shop", "vault", {"app": "vault"})
    deployment.site.backends.serve(deployment.vault)
    deployment.policies.apply(AUTHENTICATED)
    yield
    deployment.policies.delete("shop/vault")


def authenticated(deployment):
    return reaches(deployment.site.client, deployment.vault.ipv4)


@contextmanager
def with_remote_cluster(deployment):
    local = deployment.cluster
    with ExitStack() as stack:
        remote = deployment.remote = LocalCluster.up(
            f"west-{os.getpid()}", nodes=1, secure=True, encrypt=True, can_mesh=True, beside=local, forks=True
        )
        stack.callback(remote.down)
        for cluster in (local, remote):
            cluster.start_mesh()
        connect(local, remote)
        stack.callback(disconnect, local, remote)
        deployment.remote_pod = remote.pod("node1", "shop", "far", {"app": "far"})
        deployment.site.backends.serve(deployment.remote_pod)
        stack.callback(deployment.site.backends.stop, deployment.remote_pod)  # the next row's pod has the same name
        yield


def across_mesh(deployment):
    return reaches(deployment.site.client, deployment.remote_pod.ipv4)


def cut_remote(plane):
    return lambda deployment: cut(deployment.cluster, deployment.remote, plane)


encryption = partial(Row, "encryption", traffic=[between_nodes])
tunnel = partial(Row, "tunnel", traffic=[between_nodes], setup=unencrypted)
mesh = partial(Row, "mesh", traffic=[across_mesh], setup=with_remote_cluster, must_report=True)

ROWS = (
    encryption("port blocked", cut_off("node1", "node2", only="udp dport 51871"), NO_REPLY + "UDP port 51871"),
    encryption("inner VXLAN blocked", firewall('iifname "cilia_wg*"'), NO_REPLY + "UDP port 8472 on cilia_wg0"),
    encryption("device deleted", deleted_device, "WireGuard", must_work=True),
    encryption("wireguard-go dead", dead_wireguard_go, "WireGuard", must_work=True),
    tunnel("port blocked", firewall("udp dport 8472"), NO_REPLY + "UDP port 8472 between the nodes"),
    Row(
        "authentication",
        "encryption off",
        unencrypted,
        "^authentication: .*shop/vault",
        [authenticated],
        setup=with_vault,
    ),
    mesh("nodes cut off", cut_remote(Plane.DATA), r"the pod network of cluster west-\d+ does not reply"),
    mesh("gateway cut off", cut_remote(Plane.CONTROL), r"<- west-\d+: ", must_work=True),
)
