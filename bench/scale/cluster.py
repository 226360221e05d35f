"""Runs the real processes of the scale benchmark: a local cluster, two replicas per component."""

import asyncio
import json
import math
import shutil
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from bench.scale.monitor import Monitor
from bench.scale.population import SimulatedPod
from bench.scale.workload import REAL_NODES, Workload
from cilia.bus import Bus
from cilia.cli.localcluster import processes
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.health import find_problem
from cilia.cli.localcluster.layout import Families, Layout, node_names
from cilia.cli.localcluster.namespaces import ip
from cilia.cli.localcluster.pod import Pod
from cilia.cli.localcluster.procfs import cpu_seconds, is_running
from cilia.contracts.agent import AgentStatus, LoopName
from cilia.contracts.keys import Keys
from cilia.contracts.labels import is_platform_key
from cilia.contracts.messages import Empty
from cilia.contracts.principals import Principal, Role
from cilia.runtime.net.tls import Credentials
from cilia.runtime.pki.directory import NATS_CONFIG, PkiDirectory
from cilia.store.kvstore import Etcd

NAME: Final = "benchscale"
NODES: Final = node_names(REAL_NODES)
AGENTS: Final = tuple(f"agent/{node}" for node in NODES)
PROBED_AGENT: Final = AGENTS[0]
"""The agent with the loop probe. The other agents run unmodified, and give CPU time and memory."""
POOL: Final = "default=10.0.0.0/9/24"
SIMULATED_NETWORK: Final = "172.16.0.0/16"
NATS_MONITOR: Final = "127.0.0.1:8222"
NATS_SERVERS: Final = ("nats", "nats/2", "nats/3")
BENCH: Final = Principal(Role.ADMIN, "scale-bench")
POLL_SECONDS: Final = 0.5


class PhaseFailed(Exception):
    """The cluster did not do what a phase asked of it."""


@contextmanager
def local_cluster(workload: Workload, logs: Path | None, *, is_lean: bool) -> Iterator[LocalCluster]:
    """Run an empty cluster, and enter its hub's network namespace. Copy its logs to ``logs``."""
    settings = {
        "ipam": {"pools": POOL},
        "loadbalancer": {"cluster-networks": "100.64.0.0/16"},
        "identity": {"cluster-id-bits": str(workload.numbering.cluster_id_bits)},
    }
    local = LocalCluster.up(
        NAME,
        nodes=REAL_NODES,
        replicas=1 if is_lean else 2,
        secure=not is_lean,
        families=Families.IPV4,
        service_settings=settings,
    )
    layout = local.layout
    try:
        layout.nats_config.write_text(f'{layout.nats_config.read_text()}\nhttp: "{NATS_MONITOR}"\n')
        if not is_lean:
            PkiDirectory(layout.credentials, NAME).issue([BENCH], (), datetime.now(UTC))
            permit_bench(layout)
        local.restart("nats")
        ip(f"-n {layout.hub}", [f"route add blackhole {SIMULATED_NETWORK}"])
        for node in NODES:
            ip(f"-n {layout.namespace(node)}", [f"route add {SIMULATED_NETWORK} via {layout.hub_address}"])
        with local.entered():
            yield local
    finally:
        try:
            if logs:
                shutil.copytree(layout.log("etcd").parent, logs, dirs_exist_ok=True)
        finally:
            local.down()


def permit_bench(layout: Layout) -> None:
    """Let the benchmark's own NATS user use every subject, because it acts for many nodes."""
    file = layout.credentials / Role.NATS / NATS_CONFIG
    config = json.loads(file.read_text())
    (user,) = (each for each in config["authorization"]["users"] if each["user"].endswith(f"CN={BENCH}"))
    del user["permissions"]
    file.write_text(json.dumps(config, indent=1))


def program_of(process: str) -> str:
    """Return ``policy`` for ``service/policy-1``, and ``agent`` for ``agent/node1``."""
    return process.removeprefix("service/").partition("/")[0].partition("-")[0]


def by_program(values: Mapping[str, float]) -> dict[str, list[float]]:
    """Group the values of processes by their program, without the agent that has the probe."""
    groups = defaultdict[str, list[float]](list)
    for name, value in values.items():
        if name != PROBED_AGENT:
            groups[program_of(name)].append(value)
    return dict(groups)


class Cluster:
    """The processes of the cluster, and the benchmark's connections to it."""

    def __init__(self, local: LocalCluster, workload: Workload, bus: Bus, kvstore: Etcd) -> None:
        self.local, self.workload, self.bus, self.kvstore = local, workload, bus, kvstore
        self.keys = Keys(NAME)
        self.is_secure = bool(local.state.credentials)
        tls = Credentials(local.layout.credentials / Role.KEEPER).context() if self.is_secure else None
        self.monitor = Monitor(f"http://{NATS_MONITOR}", f"{'https' if tls else 'http'}://{local.layout.etcd}", (), tls)
        self.startups = defaultdict[str, list[tuple[float, float]]](list)
        """Process -> the times at which it was started and became ready."""
        self.pods: dict[tuple[int, int], Pod] = {}
        """The real pods, by the node and the endpoint ID that they have in the workload."""

    def pids(self) -> dict[str, int]:
        """Return the PIDs of the processes that are running."""
        return {name: each.pid for name, each in self.local.state.processes.items() if is_running(each)}

    def replicas(self, component: str) -> list[str]:
        """Return the process names of a component's replicas."""
        return [name for name in self.local.state.processes if program_of(name) == component]

    def cpu(self) -> dict[str, float]:
        """Return the CPU seconds that each process, and the benchmark itself, has used."""
        return {name: cpu_seconds(pid) for name, pid in self.pids().items()} | {"bench": time.process_time()}

    def is_probed(self, name: str) -> bool:
        """Return whether a process runs with the loop probe."""
        return name == PROBED_AGENT or name not in AGENTS

    def probe_file(self, name: str) -> Path:
        """Return the file of a process's loop probe."""
        return self.local.layout.log(name).with_suffix(".blocks.jsonl")

    def define(self, name: str, command: tuple[str, ...], *, like: str) -> None:
        """Set the command with which a process next starts, in the namespace of ``like``."""
        state, process = self.local.state, replace(self.local.process(like), command=command)
        self.local.state = replace(state, processes=state.processes | {name: process})

    async def stop(self, names: Sequence[str]) -> None:
        """End processes."""
        await asyncio.to_thread(processes.terminate, [*map(self.local.process, names)])

    async def start(self, name: str, timeout_seconds: float = 1800.0) -> tuple[float, float]:
        """Start a process, and return the wall and CPU seconds until it was ready."""
        probe = (sys.executable, "-m", "bench.scale.loop_probe", str(self.probe_file(name)))
        began = time.monotonic()
        self.startups[name].append((began, math.inf))
        self.local.start(name, wait=False, prefix=probe if self.is_probed(name) else ())
        while problem := await asyncio.to_thread(self._find_problem, name):
            if name not in self.pids() or time.monotonic() - began > timeout_seconds:
                raise PhaseFailed(f"failed to start {name}: {problem}")
            await asyncio.sleep(POLL_SECONDS)
        self.startups[name][-1] = (began, time.monotonic())
        return time.monotonic() - began, cpu_seconds(self.local.process(name).pid)

    async def create_pod(self, pod: SimulatedPod) -> None:
        """Create a pod on a real node, after deleting the pod that it replaces."""
        if former := self.pods.pop((pod.node, pod.id), None):
            await asyncio.to_thread(former.delete)
        labels = {label.key: label.value for label in pod.labels if not is_platform_key(label.key)}
        created = await asyncio.to_thread(self.local.pod, NODES[pod.node], pod.namespace, pod.name, labels)
        self.pods[pod.node, pod.id] = created

    def _find_problem(self, name: str) -> str:
        problem = find_problem(self.local.layout, name, self.local.process(name))
        if problem or name not in AGENTS:
            return problem
        status = self.local.agent_call(name.removeprefix("agent/"), "status", Empty(), AgentStatus)
        waiting = [each.name for each in status.tables if not each.complete]
        if not any(
            each.name is LoopName.SERVICES and each.desired >= self.workload.service_count for each in status.loops
        ):
            waiting.append(LoopName.SERVICES)
        return ", ".join(waiting + [each.name for each in status.loops if each.pending])
