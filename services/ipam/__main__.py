"""The ipam component: registers nodes, tracks their liveness, and grants pod address blocks.

It publishes three tables on NATS: ``nodes``, ``pools`` and ``stale`` (the nodes that have stopped
sending heartbeats). All state is in etcd, so any number of replicas can run, and each can be killed
at any time.
"""

from functools import partial
from random import Random
from typing import NoReturn

from cilia.contracts.ipam import IPAM_GROW, IPAM_SUBNET
from cilia.contracts.keys import Keys
from cilia.contracts.tables import NODES, POOLS, STALE_NODES
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.epochs import per_epoch
from cilia.runtime.process.lifecycle import run_service
from cilia.store.replica.informer import Informer
from cilia.store.replica.leadership import leader_fence
from cilia.store.replica.resources import Resources, open_resources
from cilia.store.replica.service import Replica
from cilia.store.replica.watches.server import WatchServer
from cilia.store.replica.witnesses import Witnesses
from cilia.table.publisher import TablePublisher
from services.ipam.cache import IpamCache
from services.ipam.config import Config
from services.ipam.encryption.leader import EncryptionLeader
from services.ipam.encryption.recovery import Recovery
from services.ipam.encryption.requests import EncryptionRequests
from services.ipam.encryption.settings import Settings
from services.ipam.encryption.store import PlanStore
from services.ipam.grants import BlockAllocator
from services.ipam.heartbeats import Heartbeats
from services.ipam.orphans import LastGrantGc, OrphanCollector
from services.ipam.pool_objects import PoolObjectSync
from services.ipam.pool_store import restore_pools, store_pools
from services.ipam.pools import parse_pools, with_reservations
from services.ipam.recovery import Coordinator
from services.ipam.removal import NodeRemover
from services.ipam.requests import Requests
from services.ipam.views import make_view


async def run(config: Config) -> None:
    """Run the component until it is stopped."""
    configured = parse_pools(config.pools) if config.pools else {}
    if configured:  # report bad settings even if etcd is down
        with_reservations(configured, reserved=config.reserved, excluded=config.excluded)
    keys, metrics, settings = Keys(config.cluster), Metrics(), Settings.from_config(config)
    cache = IpamCache(keys)
    _register_metrics(metrics, cache)
    async with open_resources("ipam", config) as resources:
        bus, etcd, pauses = resources.bus, resources.etcd, resources.checks.bus
        await store_pools(etcd, keys, configured, reserved=config.reserved, excluded=config.excluded)
        encryption = await _open_encryption(resources, keys, cache, settings)
        encryption.register_metrics(metrics)
        tables = (TablePublisher(bus, NODES), TablePublisher(bus, STALE_NODES), TablePublisher(bus, POOLS))
        informer = Informer(resources.mirror, cache.prefixes, cache, tables, cache.live_rows)
        resources.mirror.witnesses = Witnesses(bus, "ipam", lambda: cache.agents, config.current_replicas)
        removal = NodeRemover(etcd, keys, cache, Random())
        grants = BlockAllocator(etcd, keys, cache, Random(), lambda: resources.mirror.barrier.is_rebuilt)
        requests = Requests(grants, removal, config.stale_seconds, encryption.recovery, config.docker_subnets)
        heartbeats = Heartbeats(
            bus=bus,
            etcd=etcd,
            keys=keys,
            cache=cache,
            removal=removal,
            leader_fence=encryption.leader_fence,
            stale_seconds=config.stale_seconds,
            dead_seconds=config.dead_seconds,
        )
        collection = LastGrantGc(etcd, keys, cache)
        orphans = OrphanCollector(etcd, keys, cache, removal, config.dead_seconds)
        metrics.count("liveness", heartbeats.counters)
        coordinator = Coordinator(bus, resources.mirror.barrier, removal, config.dead_seconds)
        of_encryption = EncryptionRequests(encryption.store, grants, settings, encryption.recovery)
        owner = Replica(
            resources=resources,
            unreadable=informer.unreadable,
            publishers=tables,
            calls={**coordinator.guard_calls(requests.calls), **of_encryption.calls},
            loops={"informer": informer.run},
            leader_loops={
                "heartbeats": heartbeats.run,
                "collection": collection.run,
                "pools": lambda: restore_pools(etcd, keys, cache),
                "pool objects": PoolObjectSync(etcd, keys, cache).run,
                "recovery": partial(coordinator.run, pauses),
                "orphans": orphans.run,
                "encryption": encryption.run,
                "watches": WatchServer(resources, make_view(*tables[:2])).run,
            },
            ready=informer.ready,
            metrics=metrics,
            withheld=(IPAM_GROW, IPAM_SUBNET),
            awaited=coordinator.awaited,
            agent_builds=heartbeats.agent_builds,
        )
        await owner.run()


async def _open_encryption(resources: Resources, keys: Keys, cache: IpamCache, settings: Settings) -> EncryptionLeader:
    plans, barrier = PlanStore(resources.etcd, keys), resources.mirror.barrier
    await plans.initialise(settings)
    return EncryptionLeader(
        bus=resources.bus,
        store=plans,
        cache=cache,
        settings=settings,
        leader_fence=leader_fence(keys, "ipam", resources.config.replica),
        recovery=Recovery(resources.bus, plans, cache, settings, lambda: barrier.has_saved_state),
        is_recovering=lambda: barrier.is_recovering,
    )


def _register_metrics(metrics: Metrics, cache: IpamCache) -> None:
    metrics.gauges("cilium_nodes_all_num", "nodes registered", lambda: [({}, len(cache.nodes))])
    metrics.gauge("nodes_stale", "nodes whose agents have stopped sending heartbeats", lambda: len(cache.stale))


def main() -> NoReturn:
    """Run the component as a process."""
    run_service("ipam", Config, per_epoch(run))


if __name__ == "__main__":
    main()
