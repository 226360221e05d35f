"""Lets other nodes test this node's NodePort path, by forwarding one port of the node's address to
the agent's health endpoint.

The port is a hostPort. A real NodePort would not work: the probing node would load-balance the
probe itself, so this node's uplink would never handle it. The agent gives the port up if a host
process or a pod uses it.
"""

import errno
import socket
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from cilia.contracts.services import HEALTH_PORT_ID, Backend, BackendKey, Service, ServicePort, ServiceType
from services.agent.base.config import Config
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.endpoint.store import Pod

NAME: Final = "health.endpoint"


class HealthPort:
    """Keeps the port in the Service maps while nothing else uses it.

    Args:
        serve: Writes a Service into the maps, and returns True if it is programmed.
        pods: The node's pods; iterated again for each check.
    """

    def __init__(self, config: Config, serve: Callable[[ServiceView], bool], pods: Iterable[Pod]) -> None:
        self._config = config
        self._serve = serve
        self._pods = pods
        self._port = config.health.node_port

    def keep(self, addresses: Sequence[str]) -> str:
        """Forward the port to the endpoint's addresses. Return the problem if that is not
        possible.
        """
        if not self._port:
            return ""
        families = {":" in address for address in addresses}
        frontends = tuple(each for each in (self._config.ipv4, self._config.ipv6) if each and (":" in each) in families)
        port = f"TCP port {self._port} (setting 'health.node_port')"
        if user := self._find_port_conflict(frontends):
            self._serve(self._view((), ()))
            return f"{user} uses {port}"
        return "" if self._serve(self._view(frontends, addresses)) else f"failed to add {port} to the Service maps"

    def _find_port_conflict(self, frontends: Sequence[str]) -> str:
        for pod in self._pods:
            if any((each.protocol, each.port) == ("TCP", self._port) for each in pod.host_ports):
                return f"pod {pod.full_name}"
        return "a process on the host" if any(_has_listener(each, self._port) for each in frontends) else ""

    def _view(self, frontends: tuple[str, ...], addresses: Sequence[str]) -> ServiceView:
        target = self._config.health.port
        port = ServicePort("", socket.IPPROTO_TCP, target, host_port=self._port)
        service = Service(HEALTH_PORT_ID, 0, ServiceType.CLUSTER_IP, (port,) * len(frontends), (), has_backends=True)
        targets = (target,) * len(frontends)
        backends = {BackendKey(NAME, address, targets): Backend(0, node=self._config.node) for address in addresses}
        return ServiceView(service, backends, frontends)


def _has_listener(address: str, port: int) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as dry_run:
            dry_run.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            dry_run.bind((address, port))
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False
