"""CNI subsystem: installs the plugin and serves the requests of container runtimes."""

import asyncio
import os
from collections.abc import Iterable
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from cilia.bus.rpc.calls import Calls
from cilia.contracts.messages import Empty
from cilia.contracts.unmanaged_pods import AGENT_MANAGED_PODS, ManagedPods
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.net.netns import NoNetworkNamespace, inside, netns_cookie
from cilia.runtime.netlink.rtnetlink import RtNetlink
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.netlink.addresses import read_addresses
from services.agent.base.datapath.netlink.notifications import Subject
from services.agent.base.datapath.netlink.queries import ifindex
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.api.status import MAX_LISTED_NAMES
from services.agent.core.assembly import Core
from services.agent.core.endpoint.store import Pod
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.features.cni.deletions import SavedDeletions
from services.agent.features.cni.installation import config_paths, find_rival, install
from services.agent.features.cni.plugin import Plugin
from services.agent.features.cni.socket import PluginSocket
from services.agent.features.cni.unprotected import UnprotectedContainers, oldest_processes
from services.agent.features.workloads.subsystem import WorkloadSubsystem

POLL_SECONDS: Final = 0.2
RETRY_SECONDS: Final = 30.0


class CniSubsystem(Subsystem):
    """The CNI plugin's side of the agent."""

    def __init__(
        self,
        config: Config,
        kernel: Kernel,
        node: NodeSubsystem,
        endpoints: EndpointSubsystem,
        deletions: SavedDeletions,
        workloads: WorkloadSubsystem | None,
    ) -> None:
        self._config = config
        self._kernel = kernel
        self._node = node
        self._deletions = deletions
        self._endpoints = endpoints.endpoints
        self._installation_error = ""
        self._is_installed = not config_paths(config.cni)
        self._plugin = Plugin(
            endpoints.endpoints,
            endpoints.lifecycle,
            endpoints.removals,
            deletions,
            check_link=self._check_link,
            has_process=self._has_process,
            pods=workloads.pods if workloads else None,
            names=config.names if config.names.enabled else None,
        )
        self._unprotected = UnprotectedContainers(kernel.monitor(Subject.LINKS), kernel.readers, kernel.devices.uplinks)
        self.own(self._unprotected)
        self._socket = PluginSocket(Path(config.cni_socket), self._plugin.handle_request)

    def why_unavailable(self) -> str:
        """Return why a new pod cannot be connected now, or an empty string."""
        if unready := self._why_not_ready():
            return unready
        if self._node.registration.draining:
            return "the node is drained"
        return "no pod address is free" if self._node.pool.missing_families() else ""

    def _why_not_ready(self) -> str:
        """Return why the node is not ready to connect any pod, or an empty string."""
        registration, tables = self._node.registration, self._node.table_statuses()
        if not self._node.bus.connected:
            return "not connected to NATS"
        if not registration.is_registered:
            return registration.last_error or "the node is not registered yet"
        if incomplete := [table.name for table in tables if not table.complete]:
            return f"still waiting for data from the control plane: {', '.join(incomplete)}"
        return ""

    def loops(self) -> dict[str, Loop]:
        """Return the loops that serve requests, replay deletions, install the plugin, and find
        containers on other networks.
        """
        loops: dict[str, Loop] = {
            "cni socket": self._socket.run,
            "cni deletions": lambda: self._deletions.run(self._plugin.delete),
            "cni installation": self._install,
        }
        if config_paths(self._config.cni):
            loops |= {
                "unprotected containers": self._unprotected.run,
                "unprotected containers notices": self._unprotected.watch,
            }
        return loops

    def calls(self) -> Calls:
        """Return the call that lists the pods on Cilia's network."""
        return AGENT_MANAGED_PODS.handled_by(self._list_managed)

    async def _list_managed(self, _: Empty) -> ManagedPods:
        uids = tuple(sorted({pod.uid for pod in self._endpoints if pod.uid}))
        if (path := config_paths(self._config.cni).get("configuration")) is None:
            return ManagedPods(uids, obstacle="the agent's setting cni.configuration is empty")
        try:
            since_ns, rival = await asyncio.to_thread(lambda: (path.stat().st_mtime_ns, find_rival(path)))
        except OSError as error:
            return ManagedPods(uids, obstacle=f"failed to read {path}: {error.strerror}")
        obstacle = f"its node prefers the CNI configuration {rival!r}" if rival else self.why_unavailable()
        return ManagedPods(uids, since_ns, obstacle)

    def status_fields(self) -> dict[str, object]:
        """Return the containers of this machine that have no policy, each with its link."""
        return {"unprotected_containers": self._unprotected.descriptions()[:MAX_LISTED_NAMES]}

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the gauge of containers without policy."""
        metrics.gauge(
            "unprotected_containers",
            "containers on non-Cilia networks, where no policy is enforced",
            lambda: len(self._unprotected.descriptions()),
        )

    def errors(self) -> Iterable[str]:
        """Yield why the plugin could not be installed.

        On Kubernetes, also yield why pods cannot be connected yet, because pods are scheduled to a
        node as soon as its agent is ready.
        """
        yield self._installation_error
        if self._config.kubernetes.enabled and not (self._installation_error or any(self._node.errors())):
            yield self._why_not_ready() or ("" if self._is_installed else "the CNI plugin is not installed yet")

    async def _install(self) -> None:
        """Install the plugin as soon as pods can be connected, and then wait until cancelled."""
        config = self._config
        missing = self._why_not_ready if config.kubernetes.enabled else self.why_unavailable  # a full node is ready
        while not self._is_installed:
            if missing():
                await asyncio.sleep(POLL_SECONDS)
                continue
            self._installation_error = await asyncio.to_thread(
                install,
                config.cni,
                Path(config.cni_socket),
                Path(config.cni_deletions),
                for_kubernetes=config.kubernetes.enabled,
            )
            self._is_installed = not self._installation_error
            if not self._is_installed:
                await asyncio.sleep(RETRY_SECONDS)
        await asyncio.Event().wait()

    async def _check_link(self, pod: Pod) -> str:
        return await self._kernel.links.run(find_link_problem, pod)

    async def _has_process(self, pod: Pod) -> bool:
        return await self._kernel.readers.run(has_process, pod)


# Checks both ends of a pod's link, and whether any process runs in its network namespace.


def find_link_problem(pod: Pod) -> str:
    """Return what is wrong with a pod's link, or an empty text. Blocks, in the node's namespace."""
    if not pod.ifindex or ifindex(pod.host_interface) != pod.ifindex:
        return f"the host-side veth {pod.host_interface} is missing"
    try:
        if pod.netns_cookie not in (0, netns_cookie(pod.netns)):
            return f"{pod.netns} now refers to a different network namespace"
        with inside(pod.netns):
            index = ifindex(pod.interface)
            with RtNetlink() as netlink:
                present = {each.address for each in read_addresses(netlink) if each.ifindex == index}
    except NoNetworkNamespace as error:
        return str(error)
    lacking = [address for address in pod.addresses if address and ip_address(address).packed not in present]
    return f"the interface lacks {', '.join(lacking)}" if lacking else ""


def has_process(pod: Pod) -> bool:
    """Return True if any process runs in a pod's network namespace. Blocks."""
    try:
        return os.stat(pod.netns).st_ino in oldest_processes()
    except OSError:
        return False


def open_cni(core: Core, group: Group, deletions: SavedDeletions, workloads: WorkloadSubsystem | None) -> None:
    """Open the feature. ``workloads`` is None without Kubernetes."""
    group.add(CniSubsystem(core.config, core.kernel, core.node, core.endpoints, deletions, workloads))
