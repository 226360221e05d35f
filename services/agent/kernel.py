"""Sets up the node's devices and BPF programs, and the threads for blocking kernel calls."""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

from cilia.contracts.agent import LoopStatus
from cilia.contracts.encryption import Plan
from cilia.datapath.errors import DatapathError
from cilia.datapath.features import missing_features, reads_kernel_context
from cilia.datapath.objects import LoadedObject
from cilia.diagnostics.metrics import Metrics
from cilia.netlink.tc import TcBlocks
from cilia.process.lifecycle import Loop
from cilia.rpc.settings import Live
from services.agent.allocator import trim_heap
from services.agent.change import settle_changes
from services.agent.config import Config
from services.agent.drift.loop import Look
from services.agent.errors import AgentError, CannotStart
from services.agent.loader.attachments import drop_former_links
from services.agent.loader.datapath import defences_off
from services.agent.loader.devices import NodeDevices, ensure_devices
from services.agent.loader.drift import ProgramDrift
from services.agent.loader.encryption import DatapathEncryption, read_plan
from services.agent.loader.host_watch import HostWatch
from services.agent.loader.program_watch import ProgramWatch
from services.agent.loader.programs import Programs
from services.agent.metrics.packets import PacketCounters
from services.agent.netlink.notices import Notices, Subject
from services.agent.netlink.sock_diag import socket_peers
from services.agent.netlink.worker import Worker, open_worker
from services.agent.subsystem import Subsystem


class Kernel(Subsystem):
    """Devices, programs and maps of the node, and what the programs count.

    Attributes:
        links: Thread for what blocks on RTNL.
        readers: Thread for what blocks on an RCU grace period, or reads whole maps.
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
        self._programs = programs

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
            "IPsec notices": self.host.watch_ipsec,
            "tc notices": self.program_watch.watch_filters,
            "pin notices": self.program_watch.watch_pins,
            "heap trimming": trim_heap,
        }

    def errors(self) -> Iterable[str]:
        """Return what is wrong with the host's devices and sysctls."""
        return self.host.errors()

    def looks(self, pods: Callable[[], Mapping[int, str]]) -> dict[str, Look]:
        """Return the look that repairs what somebody else changed of the programs.

        Args:
            pods: Gives the devices of pods: index -> name.
        """
        return {"programs": ProgramDrift(self._programs, pods, self.links.run).look}

    async def hook_sockets(self) -> None:
        """Have sockets balanced from now on; what keeps them from it stands in the status."""
        await self.links.run(self._programs.hook_sockets)

    async def socket_peers(self) -> set[bytes]:
        """Return the addresses that the node's own sockets are connected to."""
        return await self.readers.run(socket_peers)

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the state of the hooks of sockets and of XDP, where they are wanted."""
        return (each.status() for each in self._programs.companions if each.is_wanted)

    def notices(self, subject: Subject, kind: int = 0, ignores: Callable[[bytes], bool] = lambda _: False) -> Notices:
        """Return notices of changes in the node's namespace, which the caller closes."""
        return Notices(subject, kind, ignores)

    def missing_features(self) -> tuple[str, ...]:
        """Return the features that this kernel lacks, a sentence each."""
        return missing_features()

    def defences_off(self) -> tuple[str, ...]:
        """Return the defences of the programs that it has no means for, a sentence each."""
        return defences_off(reads_offload=reads_kernel_context())

    def live(self) -> Iterable[Live[Config]]:
        """Return the settings of the programs' reports."""
        yield Live(("event_limit", "node_event_limit", "trace_seconds"), self._reconfigure)

    async def _reconfigure(self, config: Config) -> None:
        await self.links.run(self._programs.reconfigure, config)

    def measure(self, metrics: Metrics) -> None:
        """Show what became of packets."""
        self.packets.measure(metrics)

    def close(self) -> None:
        """Give programs and maps back; they stay pinned."""
        self.packets.close()
        self._programs.close()
        self.objects.close()
        for companion in self._programs.companions:
            companion.close()


@asynccontextmanager
async def open_kernel(config: Config) -> AsyncIterator[Kernel]:
    """Have devices and programs in place; what a former agent left goes on meanwhile, and after.

    Raises:
        CannotStart: The kernel refuses.
    """
    blocks = TcBlocks(config.block, config.block + 1)
    async with open_worker("links") as links, open_worker("readers") as readers:
        try:
            await links.run(drop_former_links, Path(config.pin_directory))
            plan = await links.run(read_plan, config.state_directory)
            devices = await links.run(ensure_devices, config, blocks, None, DatapathEncryption.of(plan))
            programs = Programs(config, devices, blocks)
            objects = await links.run(programs.install)
        except (AgentError, DatapathError, OSError) as error:
            raise CannotStart(str(error)) from error
        kernel = Kernel(config, devices, blocks, programs, objects, links, readers)
        kernel.saved_plan = plan
        settle_changes(objects)
        try:
            yield kernel
        finally:
            kernel.close()
