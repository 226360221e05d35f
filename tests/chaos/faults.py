"""Injects faults into a running cluster and reverts them."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.faults.disks import Disk
from laboratory.faults.stepped_clock import stepped_clock
from laboratory.partitions import partition
from laboratory.policies import Policies
from tests.chaos import etcd
from tests.chaos.journal import Journal
from tests.chaos.keeper import Keeper
from tests.chaos.schedule import OF_ETCD_DATA, Fault, Kind
from tests.chaos.world import Rule, World

HANG_SECONDS: Final = 0.8
"""Time for which a slow disk takes nothing, again and again."""
BREATH_SECONDS: Final = 0.1
REMOVAL_TRIES: Final = 15
HOUR_SECONDS: Final = 3600
OF_A_DISK: Final = frozenset({Kind.SLOW_DISK, Kind.FULL_DISK, *OF_ETCD_DATA})


@dataclass(frozen=True, slots=True)
class Faults:
    """Faults of one cluster, by kind."""

    cluster: LocalCluster
    world: World
    keeper: Keeper
    disks: Mapping[str, Disk]
    """Process -> the disk that its state is on."""
    journal: Journal
    _turns: dict[tuple[Kind, str], asyncio.Lock] = field(default_factory=lambda: defaultdict(asyncio.Lock))

    async def inflict(self, fault: Fault) -> None:
        """Have a fault for its time; the same one of the same part waits for its turn, and so does
        any other of its disk: one that hangs can't be made empty again, nor a full one restored.
        """
        ways: dict[Kind, Callable[[Fault], Awaitable[None]]] = {
            Kind.KILL: self._kill,
            Kind.SHORT_FREEZE: self._freeze,
            Kind.LONG_FREEZE: self._freeze,
            Kind.PARTED_NODES: self._part_nodes,
            Kind.SLOW_DISK: self._slow_disk,
            Kind.FULL_DISK: self._fill_disk,
            Kind.REMOVED_NODE: self._remove_node,
            Kind.SECOND_AGENT: self._add_agent,
            Kind.RESTORED_ETCD: self._restore_etcd,
            Kind.LOST_ETCD: self._lose_etcd,
            Kind.OFFLINE_RESTORE: self._replace_offline,
            Kind.OFFLINE_LOSS: self._replace_offline,
            Kind.DEAD_AGENT: self._kill,
            Kind.STEPPED_CLOCK: self._step_clock,
        }
        kind = Kind.SLOW_DISK if fault.kind in OF_A_DISK else fault.kind
        async with self._turns[kind, fault.target]:
            await ways.get(fault.kind, self._part)(fault)

    async def _kill(self, fault: Fault) -> None:
        with self.keeper.held_down(fault.target):
            await asyncio.to_thread(self.cluster.kill, fault.target)
            await asyncio.sleep(fault.seconds)

    async def _freeze(self, fault: Fault) -> None:
        self.cluster.freeze(fault.target)
        try:
            await asyncio.sleep(fault.seconds)
        finally:
            self.cluster.thaw(fault.target)

    async def _part(self, fault: Fault) -> None:
        with partition(self.cluster, fault.target, fault.other, fault.way):
            await asyncio.sleep(fault.seconds)

    async def _part_nodes(self, fault: Fault) -> None:
        self.world.part(fault.target, fault.other)
        try:
            await self._part(fault)
        finally:
            self.world.rejoin(fault.target, fault.other)

    async def _slow_disk(self, fault: Fault) -> None:
        for _ in range(round(fault.seconds / (HANG_SECONDS + BREATH_SECONDS))):
            with self.disks[fault.target].hanging():
                await asyncio.sleep(HANG_SECONDS)
            await asyncio.sleep(BREATH_SECONDS)

    async def _fill_disk(self, fault: Fault) -> None:
        with ExitStack() as stack:
            await asyncio.to_thread(stack.enter_context, self.disks[fault.target].full())
            await asyncio.sleep(fault.seconds)

    async def _remove_node(self, fault: Fault) -> None:
        """Have a node's agent hang, and the node deleted as one that will not return; it does."""
        policies = Policies(self.cluster)
        self.cluster.freeze(f"agent/{fault.target}")
        self.world.remove(fault.target)
        command = ("node", "delete", fault.target)
        try:
            for _ in range(REMOVAL_TRIES):
                run = await asyncio.to_thread(policies.cilia, *command)
                if run.returncode == 0:
                    break
                await asyncio.sleep(1)  # its silence must be noticed first, and ipam there
            self.journal.note(f"{' '.join(command)}: {run.stderr.strip()}")
            await asyncio.sleep(fault.seconds)
        finally:
            self.cluster.thaw(f"agent/{fault.target}")

    async def _add_agent(self, fault: Fault) -> None:
        """Start a second agent beside a node's."""
        first = self.cluster.process(fault.target)
        second = processes.start(
            self.cluster.layout, f"{fault.target}-second", first.namespace, first.command, forks=True
        )
        try:
            await asyncio.sleep(fault.seconds)
        finally:
            await asyncio.to_thread(processes.kill, second)

    async def _step_clock(self, fault: Fault) -> None:
        """Have a process whose wall clock steps by an hour soon after its start."""
        step = HOUR_SECONDS if fault.other == "ahead" else -HOUR_SECONDS
        with self.keeper.held_down(fault.target):
            await asyncio.to_thread(self.cluster.kill, fault.target)
            clock = stepped_clock(
                self.cluster.layout.directory, step_seconds=step, after_seconds=round(fault.seconds / 2)
            )
            await asyncio.to_thread(self.cluster.start, fault.target, wait=False, prefix=clock)
            await asyncio.sleep(fault.seconds)
            await asyncio.to_thread(self.cluster.kill, fault.target)

    async def _restore_etcd(self, fault: Fault) -> None:
        """Put etcd back to where it was when the fault began."""
        backup, rules = self.cluster.layout.directory / "backup", self.world.rules
        began = {group: rule.changes for group, rule in rules.items()}
        await asyncio.to_thread(etcd.save, self.cluster, backup)
        saved = {group: rule.since(began[group]) for group, rule in rules.items()}
        await asyncio.sleep(fault.seconds)
        await self._replace_etcd(backup, saved)

    async def _lose_etcd(self, fault: Fault) -> None:
        await self._replace_etcd(None, {})
        await asyncio.sleep(fault.seconds)

    async def _replace_offline(self, fault: Fault) -> None:
        """Replace etcd's data while no component runs that could remember the newer state."""
        components = [name for name in self.cluster.state.processes if name.startswith("service/")]
        with ExitStack() as stack:
            for name in components:
                stack.enter_context(self.keeper.held_down(name))
                await asyncio.to_thread(self.cluster.kill, name)
            await self._replace_etcd(
                etcd.first_backup(self.cluster) if fault.kind is Kind.OFFLINE_RESTORE else None, {}
            )
            await asyncio.sleep(fault.seconds)

    async def _replace_etcd(self, backup: Path | None, saved: Mapping[int, Collection[Rule]]) -> None:
        with self.keeper.held_down("etcd"):
            await self.keeper.wait_for_start()
            await asyncio.to_thread(self.cluster.kill, "etcd")
            self.world.restore(saved)
            await asyncio.to_thread(etcd.replace_data, self.cluster, backup)
