"""Sets up the scale benchmark: stores policies, Services, nodes and pods, and starts Cilia."""

import asyncio
import re
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Final

import msgspec

from bench.scale.cluster import AGENTS, NODES, Cluster, PhaseFailed
from bench.scale.phases import Figures, figure
from bench.scale.population import SimulatedPod
from bench.scale.rows import block_of, rows_of_node, rows_of_pods
from bench.scale.workload import REAL_NODES
from cilia.contracts.agent import AgentStatus, MapList
from cilia.contracts.ids import Incarnation
from cilia.contracts.loadbalancer import ApplyServices, ServicesChanged
from cilia.contracts.messages import Empty
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.contracts.tables import Node
from cilia.runtime.errors import Failure

DOCUMENTS_PER_CHANGE: Final = 500
APPLY_SECONDS: Final = 60.0
AGENT_SECONDS: Final = 300.0
SETTLE_SECONDS: Final = 3.0
SETTLE_ROUNDS: Final = 15
SETTLED_SHARE: Final = 0.06
"""Share of a core below which an agent has finished starting."""
CREATORS: Final = 6
"""Number of pods that are created at once."""


async def store_objects(cluster: Cluster) -> Figures:
    """Apply all policies and Services, and then stop all components and agents."""
    bus, workload = cluster.bus, cluster.workload

    async def apply_policies() -> int:
        subject, stored = bus.subjects.request("policy", "apply"), 0
        for request in map(ApplyPolicies, _files(workload.policies())):
            stored += len((await bus.request(subject, request, PoliciesChanged, timeout=APPLY_SECONDS)).changes)
        return stored

    async def apply_services() -> None:
        subject = bus.subjects.request("loadbalancer", "apply")
        for request in map(ApplyServices, _files(workload.services())):
            await bus.request(subject, request, ServicesChanged, timeout=APPLY_SECONDS)

    await cluster.stop(AGENTS)
    policies, _ = await asyncio.gather(apply_policies(), apply_services())
    await cluster.stop([name for name in cluster.pids() if name.startswith("service/")])
    yield figure("policies", "policies", policies)
    yield figure("services", "Services", workload.service_count)


async def store_rows(cluster: Cluster, incarnations: dict[int, Incarnation]) -> Figures:
    """Write the simulated nodes and their pods to etcd, and fill in ``incarnations``."""
    keys, kvstore, workload = cluster.keys, cluster.kvstore, cluster.workload
    numbers, identities = range(REAL_NODES, workload.nodes), set[int]()
    real, _ = await kvstore.range(keys.nodes)
    taken = {block for each in real for block in msgspec.json.decode(each.value, type=Node).pod_cidrs}
    if shared := taken.intersection(map(block_of, numbers)):
        raise PhaseFailed(f"ipam granted real nodes the blocks of simulated nodes: {sorted(shared)}")

    def pods() -> Iterator[SimulatedPod]:
        for node in numbers:
            identities.update(workload.identities_on(node))
            yield from workload.pods_on(node)

    await kvstore.put_many(row for node in numbers for row in rows_of_node(keys, node))
    rows = rows_of_pods(keys, pods())
    await asyncio.gather(kvstore.put_many(rows), kvstore.put_many(rows))  # encodes while etcd writes
    for each in (await kvstore.range(f"{keys.nodes}node-"))[0]:
        incarnations[int(each.key.rpartition("-")[2])] = Incarnation(each.create_revision)
    yield figure("nodes", "nodes", len(real) + len(incarnations), f"{len(real)} with a real agent")
    yield figure("pods", "pods", workload.pods + workload.nodes)
    yield figure("identities", "identities", len(identities))


async def start_components(cluster: Cluster, components: Sequence[str]) -> Figures:
    """Start all replicas of some components at once, on the full etcd."""
    starts = (asyncio.gather(*map(cluster.start, cluster.replicas(each))) for each in components)
    for component, times in zip(components, await asyncio.gather(*starts), strict=True):
        wall, cpu = zip(*times, strict=True)
        yield figure(f"{component}.start_s", "s", wall)
        yield figure(f"{component}.start.cpu_s", "s", cpu)


async def start_agents(cluster: Cluster, event: str) -> Figures:
    """Start or restart all agents, and wait until they have programmed all their tables."""
    await cluster.stop(AGENTS)
    wall, cpu = zip(*await asyncio.gather(*(cluster.start(name, AGENT_SECONDS) for name in AGENTS)), strict=True)
    yield figure(f"agent.{event}_s", "s", wall)
    yield figure(f"agent.{event}.cpu_s", "s", cpu)
    for _ in range(SETTLE_ROUNDS):  # an agent still works for a while after it reports ready
        before = cluster.cpu()
        await asyncio.sleep(SETTLE_SECONDS)
        after = cluster.cpu()
        if all(after[name] - before[name] < SETTLED_SHARE * SETTLE_SECONDS for name in AGENTS):
            yield figure(f"agent.{event}.until_quiet.cpu_s", "s", [before[name] for name in AGENTS])
            return
    raise PhaseFailed(f"the agents are still busy {SETTLE_ROUNDS * SETTLE_SECONDS:g} s after they became ready")


async def create_pods(cluster: Cluster) -> Figures:
    """Create the pods of the real nodes, and report the sizes of a real agent's tables and maps."""
    pods = chain.from_iterable(zip(*map(cluster.workload.pods_on, range(REAL_NODES)), strict=True))
    errors = list[str]()

    async def create() -> None:
        for pod in pods:
            try:
                await cluster.create_pod(pod)
            except Failure as error:
                errors.append(str(error))

    await asyncio.gather(*(create() for _ in range(CREATORS)))
    status = await cluster.bus.request(cluster.bus.subjects.node(NODES[-1], "status"), Empty(), AgentStatus)
    yield figure("agent.pods", "pods", status.endpoints_ready)
    for table in status.tables:
        yield figure(f"agent.table.{table.name}.rows", "rows", table.rows)
    maps = await cluster.bus.request(cluster.bus.subjects.node(NODES[0], "map-list"), Empty(), MapList, timeout=60.0)
    for each in maps.maps:
        if re.search("backend|frontend|service|ipcache|policy$", each.name) and each.entries:
            yield figure(f"agent.map.{each.name}", "entries", each.entries)
    if errors:
        raise PhaseFailed(f"failed to create {len(errors)} pods; the first: {errors[0]}")


def _files(documents: Iterator[str]) -> Iterator[str]:
    while some := list(islice(documents, DOCUMENTS_PER_CHANGE)):
        yield "---\n".join(some)
