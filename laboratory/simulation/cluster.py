"""An in-memory cluster: fake etcd and NATS and the real components, each a simulated process.

Components run unchanged, through their ``run`` functions. nats-py connects through the simulated
event loop, the etcd client gets a fake gRPC channel, and each agent gets an in-memory kernel.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from signal import SIGTERM
from typing import Any, Final
from unittest.mock import patch

import grpc

from cilia.bus import BusConfig
from cilia.contracts.ids import NodeName
from cilia.contracts.keys import Keys
from cilia.runtime.process.lifecycle import stop_on_signals
from cilia.store.kvstore import EtcdConfig
from cilia.store.kvstore.schema import message
from laboratory.simulation.directory import WATCHER, Directory
from laboratory.simulation.kernel.node import MemoryNode, NoNotifications
from laboratory.simulation.kernel.wireguard import MemoryWireguard, wireguard_in_memory
from laboratory.simulation.machine.chance import WALL_SECONDS, taken_over, without_collections
from laboratory.simulation.machine.loop import OWNER, SimulatedLoop
from laboratory.simulation.machine.network import Network
from laboratory.simulation.machine.process import Process
from laboratory.simulation.servers.channel import Machine, SimulatedChannel
from laboratory.simulation.servers.etcd import Disk, EtcdServer
from laboratory.simulation.servers.nats import PORT, NatsServer
from services.agent import __main__ as agent
from services.agent.base.config import Config as AgentConfig
from services.agent.base.restarts import Restarts
from services.agent.features.node_health.settings import HealthConfig
from services.agent.features.workloads.overrides import NodeOverrides
from services.identity import __main__ as identity
from services.identity.config import Config as IdentityConfig
from services.ipam import __main__ as ipam
from services.ipam.config import Config as IpamConfig
from services.loadbalancer import __main__ as loadbalancer
from services.loadbalancer.config import Config as LoadbalancerConfig
from services.operator import __main__ as operator
from services.operator.config import Config as OperatorConfig
from services.policy import __main__ as policy
from services.policy.config import Config as PolicyConfig
from services.recorder import __main__ as recorder
from services.recorder.config import Config as RecorderConfig

log = logging.getLogger(__name__)

RESTART_SECONDS: Final = 2.0
"""Delay before a failed process is restarted."""
Program = Callable[[], Coroutine[Any, Any, object]]
BUS, KVSTORE = "nats", "etcd"
BALANCER: Final = "loadbalancer"
CLUSTER: Final = "simulation"
NATS: Final = BusConfig(urls=(f"nats://{BUS}:{PORT}",))
ETCD: Final = EtcdConfig(endpoints=(KVSTORE,))
SERVICES: Final[dict[str, tuple[Any, Any]]] = {
    "ipam": (ipam, IpamConfig),
    "identity": (identity, IdentityConfig),
    "policy": (policy, PolicyConfig),
    "recorder": (recorder, RecorderConfig),
    "operator": (operator, OperatorConfig),
    BALANCER: (loadbalancer, LoadbalancerConfig),
}


class Cluster:
    """The processes of a simulated cluster, by name. A restarted process keeps its machine.

    Args:
        seed: Determines scheduling, latencies and all other randomness.
        directory: Parent of the agents' state directories.
    """

    def __init__(self, seed: int, directory: Path) -> None:
        self.chance = Random(seed)
        self.world = Process("world")
        self.loop = SimulatedLoop(Random(self.chance.getrandbits(64)), self.world)
        self.network = Network(self.loop, Random(self.chance.getrandbits(64)))
        self.world.join(self.network)
        self.processes: dict[str, Process] = {}
        self.programs: dict[str, Program] = {}
        self.nodes: dict[str, MemoryNode] = {}
        self.disk = Disk()
        self.nats = NatsServer(self.chance)
        self.etcd = Machine(Process(KVSTORE).host)
        self.ended: list[str] = []
        """Processes that failed, and why."""
        self.watched = Directory(directory / "policies")
        self._directory = directory

    # time, for the standard library

    def monotonic(self) -> float:
        """Return seconds since the machines' start."""
        return self.loop.time()

    def wall(self) -> float:
        """Return the Unix time that the present process reads."""
        process = OWNER.get(self.world)
        return WALL_SECONDS + self.loop.time() + getattr(process, "wall_offset", 0.0)

    @contextmanager
    def in_charge(self) -> Iterator[None]:
        """Replace clocks, randomness, gRPC channels and WireGuard during the block."""
        with (
            taken_over(self),
            patch.object(grpc.aio, "insecure_channel", self._channel),
            patch("services.agent.features.encryption.subsystem.Monitor", NoNotifications),
            wireguard_in_memory(self._wireguard),
        ):
            yield

    def run(self, history: Coroutine[Any, Any, Any]) -> Any:
        """Run a scenario to completion, then destroy all simulated processes."""
        with self.in_charge(), without_collections():
            asyncio.set_event_loop(self.loop)
            try:
                return self.loop.run_until_complete(history)
            finally:
                asyncio.set_event_loop(None)
                self.network.bury()
                self.loop.bury()

    def _channel(self, _endpoint: str, options: object = None) -> SimulatedChannel:
        process = OWNER.get(self.world)
        assert isinstance(process, Process)
        return SimulatedChannel(self.network, process.host, self.etcd)

    def _wireguard(self) -> MemoryWireguard:
        process = OWNER.get(self.world)
        assert isinstance(process, Process)
        return self.nodes[process.name].devices.wireguard

    # processes

    def start(self, name: str) -> Process:
        """Start the program of a name, in place of a process that has ended."""
        process = self.processes[name] = Process(name)
        if name == KVSTORE:
            self.etcd.host = process.host
            self.etcd.server = EtcdServer(self.disk, Random(self.chance.getrandbits(64)), self.loop.time)
        elif name == BUS:
            self.nats = NatsServer(Random(self.chance.getrandbits(64)), self.nats.loses)
            process.host.listeners[PORT] = self.nats.accept
        process.start(self.loop, self.network, self.programs[name])
        if process.task is not None:
            process.task.add_done_callback(lambda task: self._ended(process, task))
        return process

    def _ended(self, process: Process, task: "asyncio.Task[object]") -> None:
        """Reset an exited process's connections. If it failed, record that and restart it later."""
        self.network.reset(process.host)
        if not task.cancelled() and (error := task.exception()) is not None:
            self.ended.append(f"{process.name} ended: {error}")
            log.error("%s", self.ended[-1])
            self.loop.call_later(RESTART_SECONDS, self._restart, process, context=self.world.host.context)

    def _restart(self, process: Process) -> None:
        if self.processes[process.name] is process:
            self.start(process.name)

    def leader(self, service: str) -> str:
        """Return the name of a component's leader, according to etcd."""
        return self.keys()[Keys(CLUSTER).leader(service)].decode()

    def kill(self, name: str) -> None:
        """Send SIGKILL to a process."""
        self.processes[name].kill()
        if name == KVSTORE:
            self.etcd.die()

    def add_servers(self) -> None:
        """Add and start etcd and NATS."""
        self.programs[KVSTORE] = self._run_etcd
        self.programs[BUS] = self._run_nats
        self.start(KVSTORE)
        self.start(BUS)

    async def _run_etcd(self) -> None:
        assert self.etcd.server is not None
        await self.etcd.server.run()

    async def _run_nats(self) -> None:
        await self.nats.run()

    def add_service(self, service: str, replica: int, **settings: Any) -> str:
        """Add and start a replica of a component; return its name."""
        module, config_type = SERVICES[service]
        name = f"{service}-{replica}"
        config = config_type(cluster=CLUSTER, replica=name, nats=NATS, etcd=ETCD, **settings)
        self.programs[name] = lambda: module.run(config)
        self.start(name)
        return name

    def add_agent(self, number: int, **settings: Any) -> str:
        """Add a node, and start its agent; return its name."""
        name, ipv4 = f"node{number}", f"192.0.2.{number}"
        node = self.nodes[name] = MemoryNode(ipv4, self.loop.time, self._worker_pause)
        directory = self._directory / name
        config = AgentConfig(
            node=NodeName(name),
            ipv4=ipv4,
            cluster=CLUSTER,
            labels=("topology.kubernetes.io/region=eu-west-1",),
            nats=NATS,
            state_directory=str(directory),
            socket=str(directory / "agent.sock"),
            distinct_flows=0,  # there are no packets
            health=HealthConfig(period_seconds=0),  # probes need real packets
            **settings,
        )
        self.programs[name] = lambda: run_agent(node, config)
        self.start(name)
        return name

    def add_watcher(self) -> None:
        """Add and start ``cilia policy watch``."""
        self.programs[WATCHER] = lambda: self.watched.watch(NATS, CLUSTER)
        self.start(WATCHER)

    def keys(self) -> dict[str, bytes]:
        """Return all keys of etcd, with their values."""
        found = self.disk.store.range(message("RangeRequest")(key=b"\0", range_end=b"\0"))
        return {kv.key.decode(): kv.value for kv in found.kvs}

    async def _worker_pause(self) -> None:
        await asyncio.sleep(self.network.latency())


async def run_agent(node: MemoryNode, config: AgentConfig) -> None:
    """Run an agent over a kernel in memory, until it is stopped."""
    async with stop_on_signals(SIGTERM) as stop:
        await agent.run_subsystems(node.open_kernel(config.state_directory), NodeOverrides(config), stop, Restarts())
