"""Sets up the node's devices and BPF programs, and the threads for blocking kernel calls."""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

from cilia.bus.rpc.settings import LiveGroup
from cilia.contracts.agent import LoopStatus
from cilia.contracts.encryption import Plan
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.features import missing_features, reads_kernel_context
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.netlink.tc import TcBlocks
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.datapath.change import clear_in_progress_marks
from services.agent.base.datapath.drift.subsystem import DriftChecks
from services.agent.base.datapath.loader.attachments import drop_stale_links
from services.agent.base.datapath.loader.datapath import disabled_protections
from services.agent.base.datapath.loader.devices import NET, NodeDevices, ensure_devices
from services.agent.base.datapath.loader.drift import ProgramDrift, ProgramWatch
from services.agent.base.datapath.loader.egress_hooks import EgressHooks
from services.agent.base.datapath.loader.encryption import DatapathEncryption, read_plan
from services.agent.base.datapath.loader.host_hooks import HostHooks
from services.agent.base.datapath.loader.host_watch import HostWatch
from services.agent.base.datapath.loader.programs import Programs
from services.agent.base.datapath.netlink.notifications import Kinds, Monitor, Subject
from services.agent.base.datapath.netlink.sock_diag import socket_peers
from services.agent.base.datapath.netlink.worker import Worker, open_worker
from services.agent.base.errors import AgentError, CannotStart
from services.agent.base.malloc import trim_heap
from services.agent.base.metrics.packets import PacketCounters
from services.agent.base.subsystem import Subsystem


class Kernel(Subsystem):
    """The node's devices, BPF programs, maps and packet counters.

    Attributes:
        links: Thread for calls that block on RTNL.
        readers: Thread for calls that wait for an RCU grace period or read entire maps.
        is_first_run: No agent has run on this node before.
        saved_plan: The encryption plan with which the programs were first loaded.
    """

    is_first_run = False
    saved_plan = Plan()

    def __init__(
        self,
        config: Config,
        devices: NodeDevices,
        blocks: TcBlocks,
        programs: Programs,
        objects: LoadedObject,
        links: Worker,
        readers: Worker,
    ) -> None:
        self.host = HostWatch(config, devices, blocks=blocks, programs=programs, links=links)
        self.program_watch = ProgramWatch(Path(config.pin_directory))
        self.blocks = blocks
        self.objects = objects
        self.links = links
        self.readers = readers
        self.packets = PacketCounters(objects)
        self.limitations: dict[str, tuple[str, ...]] = {}
        self._programs = programs
        self._pod_devices: dict[str, Callable[[], Mapping[int, str]]] = {"node": lambda: {self.devices.net: NET}}
        self.drift_checks = DriftChecks()
        drift = ProgramDrift(programs, self._list_pod_devices, links.run)
        self.drift_checks.add_loop("program", {"programs": drift.check_drift}, self.program_watch.wait_for_change)

    @property
    def devices(self) -> NodeDevices:
        """The node's current devices."""
        return self.host.devices

    def loops(self) -> dict[str, Loop]:
        """Return the loops that follow the host and the programs, and that release memory."""
        return {
            "host device notices": self.host.watch,
            "host devices": self.host.run,
            "sysctl notices": self.host.watch_sysctls,
            "rp_filter notices": self.host.watch_rp_filter,
            "IPsec notices": self.host.watch_ipsec,
            "tc notices": self.program_watch.watch_filters,
            "pin notices": self.program_watch.watch_pins,
            "heap trimming": trim_heap,
        }

    def errors(self) -> Iterable[str]:
        """Return what is wrong with the host's devices and sysctls."""
        return self.host.errors()

    def check_programs_on(self, owner: str, devices: Callable[[], Mapping[int, str]]) -> None:
        """Include pod devices (index -> name) in the drift check of the programs' attachments."""
        self._pod_devices[owner] = devices

    def _list_pod_devices(self) -> dict[int, str]:
        return {index: name for devices in self._pod_devices.values() for index, name in devices().items()}

    async def attach_socket_hooks(self) -> None:
        """Enable socket-level load balancing. A failure is reported in the status."""
        await self.links.run(self._programs.attach_socket_hooks)

    @property
    def host_hooks(self) -> HostHooks:
        """The host firewall's programs. Only the thread ``links`` may call their methods."""
        return self._programs.host_hooks

    async def set_host_hooks(self, *, is_wanted: bool) -> None:
        """Attach or detach the host firewall's programs."""
        await self.links.run(self._programs.set_host_hooks, is_wanted=is_wanted)

    async def repair_host_hooks(self) -> None:
        """Attach the host firewall to new devices, if it is in use."""
        await self.links.run(self._programs.repair_host_hooks)

    @property
    def egress_hooks(self) -> EgressHooks:
        """The egress gateway's programs. Only the thread ``links`` may use their objects."""
        return self._programs.egress_hooks

    async def set_egress_hooks(self, *, is_wanted: bool) -> None:
        """Attach or detach the egress gateway's programs."""
        await self.links.run(self._programs.set_egress_hooks, is_wanted=is_wanted)

    async def socket_peers(self) -> set[bytes]:
        """Return the addresses that the node's own sockets are connected to."""
        return await self.readers.run(socket_peers)

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the status of the socket hooks and of XDP, if they are enabled."""
        return (each.status() for each in self._programs.companions if each.is_wanted)

    def monitor(self, subject: Subject, kind: Kinds = 0, ignores: Callable[[bytes], bool] = lambda _: False) -> Monitor:
        """Subscribe to netlink notifications. The caller must close the result."""
        return Monitor(subject, kind, ignores)

    def status_fields(self) -> dict[str, tuple[str, ...]]:
        """Return the features that this kernel lacks, and the protections that are off."""
        return self.limitations

    def live_settings(self) -> Iterable[LiveGroup[Config]]:
        """Return the flow event settings, which can be changed at run time."""
        yield LiveGroup(("event_limit", "node_event_limit", "trace_seconds"), self._reconfigure)

    async def _reconfigure(self, config: Config) -> None:
        await self.links.run(self._programs.reconfigure, config)

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the packet counters."""
        self.packets.register_metrics(metrics)

    def close(self) -> None:
        """Close the programs and maps. They stay attached and pinned."""
        self.packets.close()
        self._programs.close()
        self.objects.close()
        for companion in self._programs.companions:
            companion.close()


@asynccontextmanager
async def open_kernel(config: Config) -> AsyncIterator[Kernel]:
    """Create the devices and attach the programs.

    The previous agent's programs forward traffic until they are replaced. The new programs stay
    attached after exit.

    Raises:
        CannotStart: The kernel refused a step.
    """
    blocks = TcBlocks(config.block, config.block + 1)
    async with open_worker("links") as links, open_worker("readers") as readers:
        try:
            await links.run(drop_stale_links, Path(config.pin_directory))
            plan = await links.run(read_plan, config.state_directory)
            devices = await links.run(ensure_devices, config, blocks, None, DatapathEncryption.from_plan(plan))
            programs = Programs(config, devices, blocks)
            objects = await links.run(programs.install)
        except (AgentError, DatapathError, OSError) as error:
            raise CannotStart(str(error)) from error
        kernel = Kernel(config, devices, blocks, programs, objects, links, readers)
        kernel.saved_plan = plan
        kernel.limitations["missing_features"] = missing_features()
        kernel.limitations["defences_off"] = disabled_protections(reads_offload=reads_kernel_context())
        clear_in_progress_marks(objects)
        try:
            yield kernel
        finally:
            kernel.close()
