"""Socket load-balancing subsystem: attaches the cgroup BPF programs once a Service exists, and
destroys sockets whose backend was removed.
"""

import asyncio
from collections.abc import Iterable, Mapping
from pathlib import Path

from cilia.abi.structs import Backend
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.subsystem import Subsystem
from services.agent.core.balancer.settings import SocketScope
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.endpoint.store import Endpoints
from services.agent.features.sockets.pods import SocketPods
from services.agent.features.sockets.stale import destroy_stale
from services.agent.features.sockets.termination import SocketTerminator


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
