"""Times failover after a component's leader is killed, and counts unplanned leader elections."""

import asyncio
import time
from contextlib import suppress
from typing import Final

from bench.scale.cluster import Cluster, PhaseFailed
from bench.scale.phases import Figures, figure
from cilia.cli.localcluster.processes import SERVICES
from cilia.contracts.messages import Empty
from cilia.contracts.replicas import ReplicaStatus
from cilia.runtime.errors import Refused, Unavailable

POLL_SECONDS: Final = 0.05


async def fail_over(cluster: Cluster, component: str) -> Figures:
    """Kill the leader, and wait until the other replica reports that it leads and is healthy."""
    if exited := set(cluster.replicas(component)) - cluster.pids().keys():
        raise PhaseFailed(f"{', '.join(exited)} has exited by itself; see its log")
    if (leader := await cluster.kvstore.get(cluster.keys.leader(component))) is None:
        raise PhaseFailed(f"{component} has no leader")
    began, subject = time.monotonic(), cluster.bus.subjects.request(component, "status")
    await asyncio.to_thread(cluster.local.kill, f"service/{leader.value.decode()}")
    while True:
        with suppress(Refused, Unavailable):
            status = await cluster.bus.request(subject, Empty(), ReplicaStatus, timeout=1.0)
            if status.leading and not status.ailment:
                break
        await asyncio.sleep(POLL_SECONDS)
    yield figure(f"{component}.failover_s", "s", time.monotonic() - began)


async def unplanned_elections(cluster: Cluster, since_revision: int) -> Figures:
    """Count the components whose leader has lost its lease since a revision."""
    leaders = {each: await cluster.kvstore.get(cluster.keys.leader(each)) for each in SERVICES}
    changed = [name for name, key in leaders.items() if key is None or key.create_revision > since_revision]
    yield figure("unplanned_elections", "components", len(changed), ", ".join(changed))
