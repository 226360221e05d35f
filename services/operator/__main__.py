"""The operator component: detects cluster-wide problems that no single component can see.

It compares the other components' state and publishes warnings (the table ``findings``), which
``cilia status`` prints. It changes nothing else, because each component garbage-collects its own
data. All state is in etcd, so any number of replicas can run.
"""

import asyncio
from typing import NoReturn

from cilia.contracts.keys import Keys
from cilia.contracts.tables import FINDINGS
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.epochs import per_epoch
from cilia.runtime.process.lifecycle import run_service
from cilia.store.replica.informer import Informer
from cilia.store.replica.leadership import leader_fence
from cilia.store.replica.resources import open_resources
from cilia.store.replica.service import Replica
from cilia.table.publisher import TablePublisher
from services.operator.cache import OperatorCache
from services.operator.certificates import Certificates
from services.operator.checker import ClusterChecker, CompactionMonitor
from services.operator.config import Config


async def run(config: Config) -> None:
    """Run the component until it is stopped."""
    keys, metrics = Keys(config.cluster), Metrics()
    cache = OperatorCache(keys)
    async with open_resources("operator", config) as resources:
        bus, etcd = resources.bus, resources.etcd
        publisher = TablePublisher(bus, FINDINGS)
        informer = Informer(resources.mirror, cache.prefixes, cache, (publisher,))
        certificates = Certificates(bus, config, asyncio.get_running_loop().time)
        rounds = ClusterChecker(
            bus=bus,
            etcd=etcd,
            keys=keys,
            cache=cache,
            certificates=certificates,
            config=config,
            leader_fence=leader_fence(keys, "operator", config.replica),
            compaction=CompactionMonitor(etcd, keys.progress("operator"), asyncio.get_running_loop().time),
        )
        metrics.gauge(
            "findings", "warnings that need attention; 'cilia status' lists them", lambda: len(cache.findings)
        )
        metrics.gauge(
            "certificate_seconds",
            "seconds until the earliest certificate expiry known to the leading operator; +Inf if none is known",
            lambda: certificates.seconds_left,
        )
        metrics.gauge(
            "etcd_members_down",
            "members of etcd that the leading operator finds outside the quorum",
            lambda: sum(not each.has_leader for each in rounds.members),
        )
        metrics.gauge(
            "recovering",
            "1 while agents get no updates, because etcd has lost data and is being filled again",
            lambda: resources.mirror.barrier.is_recovering,
        )
        owner = Replica(
            resources=resources,
            unreadable=informer.unreadable,
            publishers=(publisher,),
            calls={},
            loops={"informer": informer.run},
            leader_loops={"rounds": rounds.run},
            ready=informer.ready,
            metrics=metrics,
            expects_hubble=config.expects_hubble,
        )
        await owner.run()


def main() -> NoReturn:
    """Run the component as a process."""
    run_service("operator", Config, per_epoch(run))


if __name__ == "__main__":
    main()
