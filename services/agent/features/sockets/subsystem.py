"""Socket load-balancing subsystem: attaches the cgroup BPF programs once a Service exists, and
destroys sockets whose backend was removed.
"""

import asyncio
import logging
from collections.abc import Iterable, Mapping
from pathlib import Path

from cilia.abi import maps
from cilia.abi.structs import Backend, SocketPod
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.kernel.datapath.errors import MapError
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import pack_ip, parse_packed
from services.agent.base.config import Config
from services.agent.base.datapath.drift.loop import differences
from services.agent.base.datapath.drift.reporter import Drift, summarise_drift
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.settings import SocketScope
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.features.sockets.termination import SocketTerminator, destroy_stale

log = logging.getLogger(__name__)


class SocketSubsystem(Subsystem):
    """Maintains the maps of bpf/maps/socket.h.

    A Service change is acknowledged only after it also applies to sockets.
    """

    def __init__(self, config: Config, kernel: Kernel, balancer: BalancerSubsystem, endpoints: Endpoints) -> None:
        self._kernel, self._balancer, self._endpoints = kernel, balancer, endpoints
        self._pins = Path(config.pin_directory)
        self._hooked = asyncio.Event()
        self._termination = self.own(SocketTerminator(kernel.objects, self._destroy_stale))
        has_pods = config.balancer.sockets is SocketScope.PODS
        self._pods = self.own(SocketPods(kernel.objects, endpoints if has_pods else ()))
        if has_pods:
            endpoints.changing.subscribe(self._pods.on_pod_change)
        balancer.maps.backends_ended.subscribe(self._termination.queue_backends)
        if config.balancer.sockets is not SocketScope.OFF:
            balancer.before_acknowledgement.subscribe(self._wait_hooked)
            balancer.before_acknowledgement.subscribe(self._termination.wait_done)
        kernel.drift_checks.add("pods of sockets", self._pods.check_drift)

    def loops(self) -> dict[str, Loop]:
        """Return the loop that waits for the first Service, and those that end sockets."""
        return {"socket hooks": self._hook, "sockets": self._termination.run, "late sockets": self._termination.recheck}

    def statuses(self) -> Iterable[LoopStatus]:
        """Return how many sockets were destroyed, once there has been a Service."""
        if self._hooked.is_set():
            each = self._termination
            yield LoopStatus(LoopName.SOCKETS, each.destroyed, each.pending, each.failures, each.last_error)

    async def _hook(self) -> None:
        await self._balancer.reconciler.written.wait_until(lambda: self._balancer.maps.services > 0)
        await self._kernel.attach_socket_hooks()
        self._hooked.set()
        await asyncio.Event().wait()

    async def _wait_hooked(self) -> None:
        if self._balancer.maps.services:
            await self._hooked.wait()

    async def _destroy_stale(self, gone: Mapping[Backend, int]) -> int:
        pods = {pod.netns_cookie: pod.netns for pod in self._endpoints}
        return await self._kernel.readers.run(destroy_stale, self._pins, pods, gone)


class SocketPods:
    """Keeps the map in line with ``pods``, which is iterated again for each check.

    A pod that is not in the map has its traffic load-balanced per packet, on its veth device.
    """

    def __init__(self, objects: LoadedObject, pods: Iterable[Pod]) -> None:
        self._map, self._pods = objects.map(maps.SOCKET_PODS), pods
        self._written = dict(self._map.items())
        self._write_all()

    def close(self) -> None:
        """Close the map."""
        self._map.close()

    def on_pod_change(self, _before: Pod | None, pod: Pod) -> None:
        """Write a pod that has changed."""
        self._write(pod.netns_cookie, _entry_of(pod))

    async def check_drift(self) -> list[Drift]:
        """Repair the map, and return the changes that another program had made."""
        found = dict(self._map.items())
        wrong = [
            f"the entry of network namespace {cookie} had been modified" for cookie in differences(found, self._written)
        ]
        self._written = found
        self._write_all()
        return [summarise_drift("pods of sockets", wrong, len(wrong))]

    def _write_all(self) -> None:
        wanted = {pod.netns_cookie: entry for pod in self._pods if (entry := _entry_of(pod))}
        for cookie in differences(self._written, wanted):
            self._write(cookie, wanted.get(cookie))

    def _write(self, cookie: int, entry: SocketPod | None) -> None:
        try:
            if entry is None:
                self._map.delete(cookie)
                self._written.pop(cookie, None)
            else:
                self._map.update(cookie, entry)
                self._written[cookie] = entry
        except MapError as error:
            log.warning("failed to update a pod's socket load-balancing entry: %s", error)


def _entry_of(pod: Pod) -> SocketPod | None:
    if pod.disconnecting or not pod.netns_cookie or not pod.ifindex:
        return None
    return SocketPod(*(parse_packed(address) if address else pack_ip(0) for address in pod.addresses))


def open_sockets(core: Core, group: Group) -> None:
    """Open the feature."""
    group.add(SocketSubsystem(core.config, core.kernel, core.balancer, core.pods))
