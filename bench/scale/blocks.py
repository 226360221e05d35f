"""Reports the longest event-loop stall of each component, from the files of :mod:`.loop_probe`."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from bench.scale.cluster import Cluster, program_of
from bench.scale.loop_probe import Block, read_blocks
from bench.scale.phases import Figures, Phases, figure, say

LIMIT_MS: Final = 100.0
"""Blocks with more CPU time than this have their stack printed."""
STACKS_PER_PHASE: Final = 2


async def longest_blocks(cluster: Cluster, phases: Phases) -> Figures:
    """Yield the longest block of each program, during its start-up and after it."""
    groups = defaultdict[str, list[Block]](list)
    for name in filter(cluster.is_probed, cluster.startups):
        for block in read_blocks(cluster.probe_file(name)):
            is_starting = any(began <= block.began < ready for began, ready in cluster.startups[name])
            groups[f"{program_of(name)}.loop_block.{'start' if is_starting else 'steady'}"].append(block)
    for name, blocks in groups.items():
        cpu, wall = max(blocks, key=lambda each: each.cpu_ms), max(blocks, key=lambda each: each.wall_ms)
        yield figure(f"{name}.cpu_ms", "ms", cpu.cpu_ms, f"maximum, in {phases.name_at(cpu.began)}")
        yield figure(f"{name}.wall_ms", "ms", wall.wall_ms, f"maximum, in {phases.name_at(wall.began)}")
    for name, blocks in groups.items():
        _print_stacks(name, blocks, phases)


def _print_stacks(name: str, blocks: Sequence[Block], phases: Phases) -> None:
    by_phase = defaultdict[str, list[Block]](list)
    for block in sorted(blocks, key=lambda each: -each.cpu_ms):
        if max(block.cpu_ms, block.gc_ms) > LIMIT_MS:
            by_phase[phases.name_at(block.began)].append(block)
    for phase, long in by_phase.items():
        for block in long[:STACKS_PER_PHASE]:
            times = f"CPU {block.cpu_ms:.0f} ms, wall {block.wall_ms:.0f} ms, garbage collector {block.gc_ms:.0f} ms"
            say("\n    ".join((f"{name} in {phase} (one of {len(long)}): {times}", *block.stack)))
