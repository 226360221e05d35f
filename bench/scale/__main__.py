"""Cost of a cluster by its size, and what it comes to for 5,000 nodes and a million pods.

``python -m bench.scale [--quick] [--json]``: eight minutes on two quiet cores; a minute with
``--quick``, which computes for a small cluster from tiny ones.

etcd, NATS, the services (two replicas each) and some agents are real, the agents over kernels in
memory; the other nodes and pods exist as rows, and speak as theirs would. Measured are a cluster,
one with more nodes and as many pods, and one with more pods on these. From the slopes the figures
for the target are computed. ``scale.at.<size>`` is measured, ``scale.per_<number>`` a slope; all
other names are computed.
"""

import asyncio
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from bench.report import Figure, report_until_interrupted
from bench.scale.estimates import Samples, figures_at, figures_for
from bench.scale.measurements import ALONE, MAX_SECONDS, Effort, Measurement
from bench.scale.population import Growth, SimulatedPod, Size, grow, pods_of, policies, probe
from bench.scale.rows import rows_of_node, rows_of_pods
from bench.scale.servers import CLUSTER, Servers, run_services, start_servers
from cilia.contracts.ids import Incarnation
from cilia.contracts.keys import Keys
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from laboratory.services import Stage


@dataclass(frozen=True, slots=True)
class Plan:
    """Sizes, and what is measured at each."""

    smallest: Size
    factor: int
    """Times that nodes, and then pods, are multiplied."""
    policies: int
    effort: Effort
    target: Size
    """Size that figures are computed for."""


FULL: Final = Plan(Size(100, 20_000), 8, 1_000, Effort(10, 6.0, 3, 10, 45), Size(5_000, 1_000_000))
QUICK: Final = Plan(Size(30, 1_500), 3, 60, Effort(5, 2.0, 2, 4, 8), Size(300, 15_000))


class Cluster:
    """Simulated cluster that grows from size to size."""

    def __init__(self, servers: Servers, plan: Plan) -> None:
        self._servers = servers
        self._plan = plan
        self._keys = Keys(CLUSTER)
        self._pods: dict[int, list[SimulatedPod]] = {}
        effort, nodes = plan.effort, plan.smallest.nodes
        self._lost = range(nodes - effort.lost_nodes, nodes)

    async def measure(self, growth: Growth) -> Samples:
        """Add nodes and pods, and measure."""
        async with self._servers.stage() as stage:
            is_first = not self._pods
            await self._add(stage, growth)
            if is_first:
                await self._apply_policies(stage)
            records, _ = await stage.kvstore.range(self._keys.nodes)
            incarnations = {int(each.key.rpartition("-")[2]): Incarnation(each.create_revision) for each in records}
            return await Measurement(
                self._servers,
                stage,
                self._plan.effort,
                incarnations,
                self._pods,
                self._lost,
                self._plan.target.pods,
            ).run()

    async def _add(self, stage: Stage, growth: Growth) -> None:
        """Write the new nodes and pods, and again those that were lost."""
        agents = ALONE + self._plan.effort.agents
        lost = self._lost if self._pods else ()
        self._pods |= {number: [probe(number)] if number < agents else [] for number in growth.nodes}
        again = [pod for number in lost for pod in self._pods[number]]
        added = list(pods_of(growth))
        for pod in added:
            self._pods[pod.node].append(pod)
        probes = [probe(number) for number in growth.nodes if number < agents]
        nodes = (row for number in (*growth.nodes, *lost) for row in rows_of_node(self._keys, number))
        await stage.kvstore.put_many(nodes)
        revision = await stage.kvstore.put_many(rows_of_pods(self._keys, [*added, *probes, *again]))
        await stage.kvstore.compact(revision)

    async def _apply_policies(self, stage: Stage) -> None:
        text = "---\n".join(policies(self._plan.policies, self._plan.smallest.pods))
        async with run_services(stage):
            subject = stage.bus.subjects.request("policy", "apply")
            await stage.bus.request(subject, ApplyPolicies(text), PoliciesChanged, timeout=MAX_SECONDS)


def measure(plan: Plan) -> Iterator[Figure]:
    """Yield what is measured at each size, and then what is computed from it."""
    measured: list[tuple[Size, Samples]] = []
    size = Size(0, 0)
    with start_servers() as servers:
        cluster = Cluster(servers, plan)
        for growth in grow(plan.smallest, plan.factor):
            size = Size(size.nodes + len(growth.nodes), size.pods + len(growth.pods))
            print(f"{size.nodes:,} nodes, {size.pods:,} pods", file=sys.stderr, flush=True)
            measured.append((size, asyncio.run(cluster.measure(growth))))
            yield from figures_at(*measured[-1])
    yield from figures_for(plan.target, measured)


def main() -> int:
    """Measure and report."""
    plan = QUICK if "--quick" in sys.argv else FULL
    return report_until_interrupted(measure(plan), as_json="--json" in sys.argv)


if __name__ == "__main__":
    sys.exit(main())
