"""The recorder component: stores a summary of the cluster's flows, for testing policies on them.

It also evaluates shadow policies, which report verdicts without being enforced.

The flows are in etcd, so a replica can be killed at any time. Another replica continues from the
stored state, and agents resend the flows that were not acknowledged.
"""

import asyncio
from functools import partial
from typing import NoReturn

from cilia.contracts.keys import Keys
from cilia.contracts.tables import IDENTITIES, ONE_SHARD, POLICIES
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.epochs import per_epoch
from cilia.runtime.process.lifecycle import run_service
from cilia.store.replica.resources import open_resources
from cilia.store.replica.service import Replica
from cilia.table.subscriber import ALL, TableSubscriber
from services.recorder.config import Config
from services.recorder.flow_store import FlowStore
from services.recorder.recorder import Recorder, RecorderCounters
from services.recorder.shadow_policies import ShadowPolicies, read_node_labels


async def run(config: Config) -> None:
    """Run the component until it is stopped."""
    keys, metrics, counters = Keys(config.cluster), Metrics(), RecorderCounters()
    async with open_resources("recorder", config) as resources:
        bus, etcd = resources.bus, resources.etcd
        identities = TableSubscriber(bus, IDENTITIES, ALL)
        policies = TableSubscriber(bus, POLICIES, [ONE_SHARD])
        shadows = ShadowPolicies(
            policies,
            remember=config.distinct_flows,
            cluster=config.cluster,
            read_labels=partial(read_node_labels, etcd, keys),
        )
        recorder = Recorder(bus, FlowStore(etcd, keys), config, identities, shadows, counters)
        metrics.count("recorder", counters)
        metrics.gauge("recorder_flows", "distinct flows currently recorded", lambda: recorder.flows)
        metrics.gauge("recorder_evicted", "distinct flows evicted since recording began", lambda: recorder.evicted)
        metrics.gauge("recorder_shadow_policies", "shadow policies", lambda: shadows.count)
        ready = asyncio.Event()

        async def become_ready() -> None:
            await identities.wait_complete()
            await policies.wait_complete()
            ready.set()
            await asyncio.Event().wait()

        async def follow_etcd() -> None:
            async for step in resources.mirror.follow((keys.leaders, keys.services, keys.remotes, keys.pools)):
                shadows.apply_network_changes(step, keys)
                await shadows.apply_service_changes(step, keys.services)

        async def record() -> None:
            await ready.wait()
            await recorder.run()

        owner = Replica(
            resources=resources,
            publishers=(),
            calls={},
            loops={
                "identities": identities.run,
                "policies": policies.run,
                "shadows": shadows.watch,
                "readiness": become_ready,
                "mirror": follow_etcd,
            },
            leader_loops={"recorder": record},
            ready=ready,
            metrics=metrics,
        )
        await owner.run()


def main() -> NoReturn:
    """Run the component as a process."""
    run_service("recorder", Config, per_epoch(run))


if __name__ == "__main__":
    main()
