"""The fake kernel of one simulated node. Its maps, links and routes survive agent restarts.

::

    node = MemoryNode("192.0.2.1")
    await run_subsystems(node.open_kernel(), NodeOverrides(config), stop, Restarts())
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, cast

from cilia.contracts.encryption import Plan
from cilia.contracts.ids import NodeName
from cilia.kernel.datapath.clock import TICKS_PER_SECOND
from cilia.runtime.netlink.tc import TcBlocks
from cilia.runtime.process.lifecycle import Loop
from laboratory.simulation.kernel.devices import MemoryDevices, MemoryWorker, no_pause
from laboratory.simulation.kernel.maps import MemoryObjects
from services.agent.base.config import Config
from services.agent.base.datapath.change import clear_in_progress_marks
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.datapath.loader.encryption import DatapathEncryption, read_plan
from services.agent.base.datapath.loader.programs import Programs
from services.agent.base.datapath.netlink.notifications import Kinds, Monitor, Subject

FLOW_SHARES: Final = 64
"""Size of cilia_flow_shares. It is small because each sweep reads it all, and there are no
flows.
"""


class MemoryNode:
    """Maps and devices of a node.

    Args:
        ipv4: Its address on the underlay.
        clock: Seconds, for the programs' coarse clock.
        pause: Awaited between what a worker does and its result.
    """

    def __init__(
        self, ipv4: str, clock: Callable[[], float] = lambda: 0.0, pause: Callable[[], Awaitable[None]] = no_pause
    ) -> None:
        self.devices = MemoryDevices(ipv4)
        self.objects = MemoryObjects(cilia_flow_shares=FLOW_SHARES)
        self.objects.clock = lambda: int(clock() * TICKS_PER_SECOND)
        self.loaded: Callable[[], None] = lambda: None
        """Called after the programs have been loaded, perhaps with another phase of encryption."""
        self._pause = pause

    def open_kernel(self, state_directory: str = "") -> Kernel:
        """Open the kernel for an agent, as :func:`open_kernel` does."""
        clear_in_progress_marks(self.objects.loaded)
        plan = read_plan(state_directory) if state_directory else Plan()
        self.load(self.devices.configured(DatapathEncryption.from_plan(plan)))
        kernel = _MemoryKernel(self, MemoryWorker(self.devices, self._pause))
        kernel.saved_plan = plan
        return kernel

    def load(self, devices: NodeDevices) -> None:
        """Load the programs with the configuration that follows from ``devices``."""
        self.devices.own = devices
        self.loaded()


class _MemoryKernel(Kernel):
    """A kernel that has all features, sends no netlink notifications and never loses a program."""

    def __init__(self, node: MemoryNode, worker: MemoryWorker) -> None:
        programs = cast(Programs, _Programs(node))
        config = Config(node=NodeName("memory"), ipv4=node.devices.ipv4)
        super().__init__(config, node.devices.own, TcBlocks(1, 2), programs, node.objects.loaded, worker, worker)

    def loops(self) -> dict[str, Loop]:
        """Return the loop that loads the programs again when encryption changes."""
        return {"host devices": self.host.run}

    def monitor(self, subject: Subject, kind: Kinds = 0, ignores: Callable[[bytes], bool] = lambda _: False) -> Monitor:
        """Return a source that never notifies. Periodic drift checks find changes instead."""
        return NoNotifications()

    async def attach_socket_hooks(self) -> None:
        """Do nothing: there are no sockets."""

    async def socket_peers(self) -> set[bytes]:
        """Return nothing."""
        return set()


class _Programs:
    companions = ()

    def __init__(self, node: MemoryNode) -> None:
        self.set_devices = node.load

    def repair(self, _pods: Mapping[int, str]) -> list[str]:
        return []

    def close(self) -> None:
        """Do nothing, because there is no resource to release."""


class NoNotifications(Monitor):
    """A source of netlink notifications that never has one."""

    def __init__(self, *_: object, **__: object) -> None:
        """Open no socket."""

    def close(self) -> None:
        """Do nothing, because there is no resource to release."""

    async def watch(self, notice: Callable[[], None]) -> None:
        """Wait until cancelled."""
        await asyncio.Event().wait()
