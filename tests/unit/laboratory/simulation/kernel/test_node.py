"""The agent's real subsystems run over a kernel in memory, which outlives them."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

from cilia.abi import maps
from cilia.contracts.ids import NodeName
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import supervise
from laboratory.simulation.kernel.node import MemoryNode
from services.agent.__main__ import open_subsystems
from services.agent.base.config import Config
from services.agent.base.restarts import Restarts
from services.agent.features.workloads.overrides import NodeOverrides
from tests.fakes.bus import Broker
from tests.fakes.clock import in_fake_time


async def run_agent(node: MemoryNode, name: str, directory: Path, seconds: float) -> None:
    """Run all loops of an agent without a cluster, for so long."""
    config = Config(
        node=NodeName(name),
        ipv4="192.0.2.1",
        state_directory=str(directory / name),
        socket=str(directory / name / "agent.sock"),
    )
    stop = asyncio.Event()
    async with AsyncExitStack() as stack:
        subsystems = await open_subsystems(
            node.open_kernel(), Broker().bus(), Metrics(), stack, overrides=NodeOverrides(config), restarts=Restarts()
        )
        asyncio.get_running_loop().call_later(seconds, stop.set)
        loops = {name: loop for subsystem in subsystems for name, loop in subsystem.loops().items() if name != "socket"}
        await supervise(loops, stop=stop)


@in_fake_time
async def test_many_agents_run_concurrently_on_separate_simulated_kernels(tmp_path: Path) -> None:
    nodes = {f"node{number}": MemoryNode(f"192.0.2.{number}") for number in range(1, 6)}
    await asyncio.gather(*(run_agent(node, name, tmp_path, 60) for name, node in nodes.items()))
    for node in nodes.values():
        assert len(node.objects.map(maps.HOST_ADDRESSES).held) == 2


@in_fake_time
async def test_simulated_bpf_map_contents_survive_agent_restart(tmp_path: Path) -> None:
    node = MemoryNode("192.0.2.1")
    await run_agent(node, "node1", tmp_path, 1)
    before = dict(node.objects.map(maps.HOST_ADDRESSES).held)
    assert before
    await run_agent(node, "node1", tmp_path, 1)
    assert node.objects.map(maps.HOST_ADDRESSES).held == before
