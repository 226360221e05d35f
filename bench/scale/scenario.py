"""Defines the order in which the scale benchmark sets up its cluster and takes its measurements."""

import asyncio
import gc
import os
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from bench.scale import commands, startup
from bench.scale.acknowledgements import Acknowledgements
from bench.scale.all_pods import AllPods, wait_for_form
from bench.scale.blocks import longest_blocks
from bench.scale.churn import Churn, Load
from bench.scale.cluster import Cluster
from bench.scale.costs import Costs, memory, servers
from bench.scale.enforcement import (
    change_policies,
    new_pods,
    ordinary_policies,
    policy,
    subject_entries,
)
from bench.scale.failover import fail_over, unplanned_elections
from bench.scale.kubernetes import Kubernetes
from bench.scale.pacing import running
from bench.scale.phases import Figures, Phases, figure
from bench.scale.population import PROBES
from bench.scale.rebuild import Rebuild
from bench.scale.servers import form_nats_cluster
from bench.scale.simulated_agents import SimulatedAgents
from bench.scale.storms.phases import Storms
from cilia.cli.localcluster.processes import SERVICES

PARTS: Final = ("kubernetes", "policy", "commands", "churn", "restart", "faults", "all-pods", "storms")
LEAN_PARTS: Final = ("policy", "commands", "churn")
SETUP_SECONDS: Final = 1800.0
SHORT_SECONDS: Final = 30.0
PODS_PER_CORE_SECOND: Final = 10
"""Limit of the churn while latency is measured, so that the machine is not saturated."""


@dataclass(frozen=True, slots=True)
class Effort:
    """The length of the measurements."""

    churn_seconds: float
    changes: int
    """Changes of each kind of policy."""
    hanging_seconds: tuple[int, ...]
    """Times after which ``cilia status`` runs while agents hang."""
    starts_at_once: bool = False
    """All components start together, so that a replica does not have a core to itself."""


THOROUGH: Final = Effort(35.9, 5, (0, 15, 35))
"""Each real node replaces two pods. Hanging agents are first unnoticed, then late, then stale."""
BRIEF: Final = Effort(8.0, 3, (0,), starts_at_once=True)
LEAN: Final = Effort(12.0, 2, ())


class Scenario:
    """One run of the benchmark."""

    def __init__(self, cluster: Cluster, phases: Phases, effort: Effort, parts: Collection[str]) -> None:
        self._parts = parts
        self._cluster, self._phases, self._effort = cluster, phases, effort
        self._agents = SimulatedAgents(cluster.bus)
        self._acks = Acknowledgements(cluster.bus, cluster.workload)
        self._churn = Churn(cluster, self._agents.incarnations, self._acks)
        self._kubernetes = Kubernetes(cluster)
        self._churn.on_replaced = self._kubernetes.replace_pod
        self._costs = Costs(cluster, self._churn, effort.churn_seconds)

    async def run(self) -> None:
        """Run all phases. Only a failure to fill etcd ends the run early."""
        cluster, run = self._cluster, self._phases.run
        if not (
            await run("store_objects", startup.store_objects(cluster), SETUP_SECONDS)
            and (not cluster.is_secure or await run("nats_cluster", form_nats_cluster(cluster)))
            and await run("store_rows", startup.store_rows(cluster, self._agents.incarnations), SETUP_SECONDS)
        ):
            return
        gc.freeze()  # collections in this process would delay all simulated agents
        try:
            async with running(self._agents.run()):
                if set(self._parts) != {"rebuild"}:
                    await self._start()
                    await self._measure()
                if "storms" in self._parts:
                    await Storms(cluster, self._agents).run(self._phases)
                if "rebuild" in self._parts:
                    await self._rebuild()
        finally:
            await self._kubernetes.api.stop()
            await run("loop_blocks", longest_blocks(cluster, self._phases))

    async def _start(self) -> None:
        cluster, run = self._cluster, self._phases.run
        groups = {"components": SERVICES} if self._effort.starts_at_once else {each: (each,) for each in SERVICES}
        for name, components in groups.items():
            await run(f"start_{name}", startup.start_components(cluster, components), SETUP_SECONDS)
        await run("policy_form", wait_for_form(cluster))
        await run("memory_after_start", memory(cluster, "started."))
        await run("start_agents", startup.start_agents(cluster, "start"), SETUP_SECONDS)
        _, revision = await cluster.kvstore.range(cluster.keys.leader("ipam"))
        await self._acks.start(revision)
        async with asyncio.TaskGroup() as group:
            if "kubernetes" in self._parts:
                group.create_task(run("start_kubernetes", self._kubernetes.start(), SETUP_SECONDS / 3))
            await run("create_pods", startup.create_pods(cluster), SETUP_SECONDS)

    async def _measure(self) -> None:
        cluster, run, costs = self._cluster, self._phases.run, self._costs
        _, revision = await cluster.kvstore.range(cluster.keys.leader("ipam"))
        await run("quiet", costs.quiet())
        await run("new_pods", new_pods(cluster, self._churn))
        await run("entries", subject_entries(cluster, "subject.entries"), SHORT_SECONDS)
        if "policy" in self._parts:
            await run("policies", self._change_policies("policy_realised"))
            await run("policies_under_churn", self._change_policies_under_churn())
        if "commands" in self._parts:
            await run("status", commands.time_command("status", ["status"]))
            await run("service_apply", commands.apply_service("service_apply_wait"))
            await run("endpoint_get", commands.get_endpoint(cluster))
        if "churn" in self._parts:
            await run("churn_of_agents", costs.under_churn("own_share.", Load.AGENTS_SHARE))
            await run("churn_with_reads", costs.with_reads())
            await run("churn", costs.under_churn())
            await asyncio.sleep(self._effort.churn_seconds / 4)  # replicas may have a backlog
        await run("memory", memory(cluster))
        await run("servers", servers(cluster))
        if "commands" in self._parts and (moments := self._effort.hanging_seconds):
            await run("status_hanging", commands.status_while_hanging(cluster, self._agents, moments))
        if "restart" in self._parts:
            await run("restart_agents", startup.start_agents(cluster, "restart"))
            await run("churn_after_restart", costs.under_churn("restarted.", Load.AGENTS_SHARE))
            await run("memory_after_restart", memory(cluster, "restarted.", only="agent"))
        await run("elections", unplanned_elections(cluster, revision))
        if "faults" in self._parts:
            await run("node_loss", costs.node_loss(self._agents))
            for component in SERVICES:
                await run(f"failover_{component}", fail_over(cluster, component), SHORT_SECONDS)
            await run("service_after_failover", commands.apply_service("service_apply_wait.after_failover"))
            await self._change_policy("after_failover", policy(PROBES))
        if "all-pods" in self._parts:
            all_pods = AllPods(cluster, self._effort.changes)
            await run("policy_all_pods", all_pods.changes())
            await run("entries_all_pods", subject_entries(cluster, "subject.all_pods.entries"), SHORT_SECONDS)
            await run("new_pod_during_change", all_pods.new_pods())
            await run("new_peer_of_all_pods", all_pods.new_peers())
        await run("memory_at_end", memory(cluster, "at_end."))

    async def _rebuild(self) -> None:
        rebuild, run = Rebuild(self._cluster, self._agents), self._phases.run
        self._agents.hanging.clear()
        if await run("cold_start", rebuild.cold_start(), SETUP_SECONDS):
            if set(self._parts) == {"rebuild"}:
                await run("start_agents", startup.start_agents(self._cluster, "start"))
            await run("rebuild", rebuild.run(), SETUP_SECONDS)

    async def _change_policy(self, name: str, document: str) -> None:
        await self._phases.run(f"policy_{name}", change_policies(self._cluster, f"policy_realised.{name}", [document]))

    async def _change_policies(self, name: str) -> Figures:
        changes = self._effort.changes
        async for each in change_policies(self._cluster, name, ordinary_policies(self._cluster, changes)):
            yield each
        async for each in change_policies(self._cluster, f"{name}.all_nodes", [policy(PROBES) for _ in range(changes)]):
            yield each

    async def _change_policies_under_churn(self) -> Figures:
        rate = min(self._cluster.workload.churn_per_second, PODS_PER_CORE_SECOND * len(os.sched_getaffinity(0)))
        yield figure("policy_realised.under_churn.pods.per_s", "1/s", rate)
        async with self._churn.running(rate):
            figures = [each async for each in self._change_policies("policy_realised.under_churn")]
        for each in figures:
            yield each
