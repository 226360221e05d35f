"""Times ``cilia`` commands in the scale benchmark, including process startup."""

import asyncio
import resource
import subprocess
import sys
import time
from collections.abc import Sequence
from itertools import count
from typing import Final

from bench.scale.cluster import NAME, Cluster, PhaseFailed
from bench.scale.phases import Figures, figure
from bench.scale.population import node_name
from bench.scale.simulated_agents import SimulatedAgents
from bench.scale.workload import REAL_NODES, service
from cilia.cli.localcluster.programs import local_environment

RUNS: Final = 3
COMMAND_SECONDS: Final = 60.0
HANGING_SHARE: Final = 0.1
_ports = count(1000)


async def time_command(name: str, words: Sequence[str], inputs: Sequence[str] = ("",) * RUNS) -> Figures:
    """Run a command once for each standard input. The note is the first line of its output."""
    command = (sys.executable, "-m", "cilia.cli.commands.cli", "--cluster", NAME, *words)
    wall, cpu, line = [], [], ""
    for text in inputs:
        began, before = time.monotonic(), _children_cpu_seconds()
        done = await asyncio.to_thread(_run, command, text)
        wall.append(time.monotonic() - began)
        cpu.append(_children_cpu_seconds() - before)
        line = " ".join(done.stdout.partition("\n")[0].split())
        if done.returncode and not line.startswith("DEGRADED"):
            raise PhaseFailed(f"'cilia {' '.join(words)}' exited with {done.returncode}: {line} {done.stderr[-2000:]}")
    yield figure(f"{name}.s", "s", wall, line[:100])
    yield figure(f"{name}.cpu_s", "s", cpu)


async def status_while_hanging(cluster: Cluster, agents: SimulatedAgents, moments: Sequence[int]) -> Figures:
    """Let a tenth of the agents hang, and run ``cilia status`` at each of ``moments`` seconds."""
    hanging = {node_name(REAL_NODES + each) for each in range(int(cluster.workload.nodes * HANGING_SHARE))}
    agents.hanging |= hanging
    began = time.monotonic()
    try:
        yield figure("status.hanging.agents", "agents", len(hanging))
        for seconds in moments:
            await asyncio.sleep(max(0.0, began + seconds - time.monotonic()))
            async for each in time_command(f"status.hanging_for_{seconds}_s", ["status"]):
                yield each
    finally:
        agents.hanging -= hanging


def apply_service(name: str) -> Figures:
    """Change the port of a Service, and wait for all nodes."""
    documents = [service("team-1", "db", next(_ports)) for _ in range(RUNS)]
    return time_command(name, ["service", "apply", "--wait", "--timeout", "50", "-f", "-"], documents)


async def get_endpoint(cluster: Cluster) -> Figures:
    """Look up a real pod by its name."""
    async for each in time_command("endpoint_get", ["endpoint", "get", next(iter(cluster.pods.values())).name]):
        yield each


def _run(command: Sequence[str], text: str) -> subprocess.CompletedProcess[str]:
    environment = local_environment()
    return subprocess.run(
        command, input=text, text=True, capture_output=True, check=False, timeout=COMMAND_SECONDS, env=environment
    )


def _children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
