"""Creates the same pods, policies and Services on either side, and checks them with packets."""

import asyncio
import socket
from hashlib import sha256
from itertools import count
from typing import Final

from bench.traffic import PORT
from bench.versus.manifests import EGRESS_ONLY_PORT, INGRESS_ONLY_PORT, base_policies, cluster_ip, group_policy
from bench.versus.side import FAR, NEAR, NotComparable, Side
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import create_namespace
from cilia.runtime.net.netns import inside
from laboratory.balancing.manifests import NAMESPACE, Manifest
from laboratory.runtimes.cgroups import joined
from laboratory.runtimes.plugin import Answer
from laboratory.wait import block_until

POD_MTU: Final = 1450
CONNECT_SECONDS: Final = 0.2
_IP_MTU: Final = 14  # linux/in.h


class Scene:
    """The workload on one side.

    Attributes:
        routes: The client's destinations by name: the server, and the address that leads to it.
        groups: The pods whose policy changes, by the name of that policy.
        ports: UDP ports that no policy has allowed yet.
    """

    def __init__(self, side: Side, many: int) -> None:
        self.side, self.ports = side, count(10_000)
        self.connect(NEAR, self.create_pod("resident"))  # so that new pods have a known identity
        self.client, self.prober, self.resolver, self.dns = (
            self._add_pod(NEAR, app, app=app) for app in ("client", "prober", "resolver", "dns")
        )
        near, far = (self._add_pod(node, f"server-{node}", app="server") for node in (NEAR, FAR))
        self.groups = {
            group: [self._add_pod(FAR, f"{group}{at}", app=f"{group}{at}", group=group) for at in range(size)]
            for group, size in (("one", 1), ("many", many))
        }
        self.apply(*base_policies(side.new_pod_labels), *(group_policy(each, next(self.ports)) for each in self.groups))
        balanced = {"service_local": (near, "10.96.1.1"), "service_remote": (far, "10.96.1.2")}
        pairs = [cluster_ip(server.name, address, server.ipv4) for server, address in balanced.values()]
        side.write_services([front for front, _ in pairs], [backends for _, backends in pairs])
        self.routes = {"local": (near, near.ipv4), "remote": (far, far.ipv4)} | balanced
        side.wait_until_ready()

    def create_pod(self, name: str) -> Machine:
        """Create the network namespace of a pod, without connecting it."""
        pod = Machine(name=name, ipv4="", network=self.side.layout.pod_namespace(NAMESPACE, name))
        create_namespace(pod.network)
        return pod

    def connect(self, node: str, pod: Machine) -> None:
        """Call CNI ADD, and note the pod's address."""
        pod.ipv4 = self.call_plugin("ADD", node, pod).document["ips"][0]["address"].partition("/")[0]

    def call_plugin(self, command: str, node: str, pod: Machine) -> Answer:
        """Call a node's CNI plugin for a pod. Raises NotComparable if it fails."""
        # No K8S_POD_NAME is passed, because a restarted Cilium would keep looking for that Pod.
        answer = self.side.plugin(node).call(command, _container_id(pod), pod.network)
        if answer.status:
            raise NotComparable(self.side, f"CNI {command} of {pod.name} failed: {answer.output.decode()}")
        return answer

    def _add_pod(self, node: str, name: str, **labels: str) -> Machine:
        pod = self.create_pod(name)
        self.connect(node, pod)
        self.side.label(node, _container_id(pod), pod.ipv4, labels)
        return pod

    def apply(self, *policies: Manifest) -> None:
        """Submit policies without waiting for the nodes."""

        async def write_all() -> None:
            async with self.side.policy_writer() as write:
                for policy in policies:
                    await write(policy)

        with inside(netns_path(self.side.layout.hub)):
            asyncio.run(write_all())

    def check(self) -> None:
        """Check the MTU, the egress policy and the ingress policy of every route.

        Raises:
            NotInTime: An allowed connection fails.
            NotComparable: A denied connection succeeds, or the MTU is wrong.
        """
        with joined(self.side.cgroups[NEAR]):
            for server, address in self.routes.values():
                self._check_route(server, address)

    def _check_route(self, server: Machine, address: str) -> None:
        if (mtu := block_until(lambda: _probe_mtu(self.client, server, address, PORT))) != POD_MTU:
            raise NotComparable(self.side, f"the MTU towards {address} is {mtu} instead of {POD_MTU}")
        denied = [(self.prober, PORT)]
        if address == server.ipv4:
            denied += [(self.client, EGRESS_ONLY_PORT), (self.client, INGRESS_ONLY_PORT)]
        for client, port in denied:
            if _probe_mtu(client, server, address, port):
                raise NotComparable(self.side, f"{client.name} reaches {address}:{port}, which policy denies")


def _container_id(pod: Machine) -> str:
    """Return an ID like a runtime's. Cilium names a device after its first five characters."""
    return sha256(pod.name.encode()).hexdigest()[:32]


def _probe_mtu(client: Machine, server: Machine, address: str, port: int) -> int:
    """Open a TCP connection, and return the MTU of its route, or 0 if it fails."""
    with server.listen(port), client.open_socket(socket.SOCK_STREAM) as probe:
        probe.settimeout(CONNECT_SECONDS)
        return 0 if probe.connect_ex((address, port)) else probe.getsockopt(socket.IPPROTO_IP, _IP_MTU)
