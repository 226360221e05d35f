"""Measures how soon agents learn of a new pod, in the pod's own cluster and in a remote cluster.

Both timers start just before the request that publishes the pod. The result ``endpoint_known`` is
for a pod whose security identity already exists. The result ``policy_realised`` is for a pod with a
new identity, for which the agent in each cluster must also add a policy map entry.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack
from functools import partial
from statistics import quantiles
from typing import Final

from bench.mesh.cluster import MAX_SECONDS, RealCluster, real_cluster
from bench.mesh.population import Population
from bench.mesh.progress import tell
from bench.report import Figure, summarize
from bench.scale.pacing import running
from bench.scale.population import PROBES, Size
from cilia.contracts.agent import AwaitPolicy
from cilia.contracts.ids import EndpointId, Revision
from cilia.contracts.messages import Empty
from cilia.contracts.tables import RESOLVED, PolicyEntry, SubjectKey
from cilia.table.subscriber import TableSubscriber
from laboratory.rounds import ratios

SIZE: Final = Size(10, 2_000)
PAUSE_SECONDS: Final = 0.05
"""Delay before a change, so that the wait requests have arrived and the previous change is done."""
SPARE_IDS: Final = range(201, 250)


async def measure_changes(changes: int, figures: list[Figure]) -> None:
    """Connect two clusters, and make ``changes`` changes in the first for each figure."""
    async with AsyncExitStack() as stack:
        both = [await stack.enter_async_context(real_cluster(Population(number, SIZE))) for number in (1, 2)]
        for cluster in both:
            tell(f"{cluster.stage.cluster} starts")
            await stack.enter_async_context(cluster.services())
            await cluster.apply_policies()
            await stack.enter_async_context(cluster.agent())
        for cluster, other in zip(both, reversed(both), strict=True):
            await cluster.connect([other.remote])
        tell(f"{changes} new pods")
        figures += beside_local("mesh.endpoint_known", await _time_endpoints(both, changes))
        tell(f"{changes} new identities")
        figures += beside_local("mesh.policy_realised", await _time_policy(both, changes))


def beside_local(name: str, samples: Sequence[Sequence[float]]) -> Iterator[Figure]:
    """Summarise samples, each a pair of milliseconds: in the local and in the remote cluster."""
    local, remote = zip(*samples, strict=True)
    tail = quantiles(remote, n=100, method="inclusive")[98]
    yield summarize(f"{name}.ms", "ms", remote)
    yield Figure(name=f"{name}.p99_ms", value=tail, unit="ms", low=min(remote), high=max(remote), n=len(remote))
    yield summarize(f"{name}.local.ms", "ms", local)
    yield summarize(f"{name}.ratio", "ratio", ratios(remote, local))


async def time_change(change: Callable[[], Awaitable[object]], *waits: Awaitable[None]) -> list[float]:
    """Return the ms from the beginning of a change until each wait for it has ended."""

    async def ended(wait: Awaitable[None]) -> float:
        await wait
        return time.monotonic()

    async with asyncio.timeout(MAX_SECONDS), asyncio.TaskGroup() as group:
        ends = [group.create_task(ended(wait)) for wait in waits]
        await asyncio.sleep(PAUSE_SECONDS)
        assert not any(each.done() for each in ends), "a wait has ended before its change"
        began = time.monotonic()
        await change()
    return [(each.result() - began) * 1e3 for each in ends]


async def time_new_peer(change: Callable[[], Awaitable[object]], *clusters: RealCluster) -> list[float]:
    """Return the ms until each cluster's probe pod allows the identity that a change adds."""
    tables = [TableSubscriber(each.stage.bus, RESOLVED, [str(each.probe.identity)]) for each in clusters]
    async with AsyncExitStack() as stack:
        for table in tables:
            await stack.enter_async_context(running(table.run()))
            await table.wait_complete()
        return await time_change(change, *map(_realises_peer, clusters, tables))


async def _time_endpoints(both: Sequence[RealCluster], changes: int) -> list[list[float]]:
    home, samples = both[0], []
    first = home.population.stranger(PROBES, "client", SPARE_IDS.stop)
    await time_new_peer(partial(home.publish, first), *both)  # makes the agents subscribe to its identity
    first = await home.publish(first)
    for number in range(changes):
        turn, place = divmod(number, len(SPARE_IDS))
        pod = first._replace(node=first.node - turn, id=EndpointId(SPARE_IDS[place]))
        samples.append(await time_change(partial(home.publish, pod), *(cluster.knows(pod) for cluster in both)))
    return samples


async def _time_policy(both: Sequence[RealCluster], changes: int) -> list[list[float]]:
    home, samples = both[0], []
    for number in range(changes):
        pod = home.population.stranger(PROBES, f"job-{number}", SPARE_IDS.stop + 1)
        samples.append(await time_new_peer(partial(home.publish, pod), *both))
        await home.withdraw(pod)
    return samples


async def _realises_peer(cluster: RealCluster, table: TableSubscriber[SubjectKey, PolicyEntry]) -> None:
    """Wait until the probe pod's policy has a new entry, and the agent enforces it."""
    shard = str(cluster.probe.identity)
    known = set(table.rows(shard))
    await table.wait_until(lambda: not table.rows(shard).keys() <= known)
    await cluster.ask_agent("policy-wait", AwaitPolicy(Revision(table.sequence(shard)), MAX_SECONDS), Empty)
