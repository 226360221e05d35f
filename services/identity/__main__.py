"""The identity component: assigns numeric identities to label sets, and records endpoints.

It publishes the tables ``identities``, ``endpoints`` and ``prefixes`` on NATS. All state is in
etcd, so any number of replicas can run, and each can be killed at any time.
"""

from functools import partial
from random import Random
from typing import NoReturn

from cilia.contracts.identities import host_range, node_range, prefix_range
from cilia.contracts.identity_service import IDENTITY_OWNERS
from cilia.contracts.keys import Keys
from cilia.contracts.pod_names import POD_NAMES
from cilia.contracts.tables import ADDRESSES, ENDPOINTS, IDENTITIES, PREFIXES
from cilia.model.label_filter import read_label_filter
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.epochs import per_epoch
from cilia.runtime.process.lifecycle import run_service
from cilia.store.replica.informer import Informer
from cilia.store.replica.resources import open_resources
from cilia.store.replica.service import Replica
from cilia.store.replica.watches.server import WatchServer
from cilia.store.replica.witnesses import Witnesses
from cilia.table.churn import SparseBeaconPublisher
from cilia.table.publisher import TablePublisher
from services.identity.address_writer import AddressWriter
from services.identity.allocator import Allocator
from services.identity.announcer import announce_changes
from services.identity.backfill import Backfill
from services.identity.cache import IdentityCache
from services.identity.config import Config
from services.identity.gc import GCCounters, IdentityGC
from services.identity.numbering import store_numbering, with_kept_id
from services.identity.numbers import identity_range
from services.identity.recovery import report_identities_ready, rows_to_restore
from services.identity.relabelling import Relabeller, store_rules
from services.identity.renumbering import Renumbering
from services.identity.republication import Republication
from services.identity.requests import Requests
from services.identity.views import make_views


async def run(config: Config) -> None:
    """Run the component until it is stopped."""
    config = await with_kept_id(config)
    numbers, cache = identity_range(config.numbering, config.identities), _make_cache(config)
    keys, metrics, collected = Keys(config.cluster), Metrics(), GCCounters()
    _register_metrics(metrics, cache, collected)
    async with open_resources("identity", config) as resources:
        bus, etcd, election = resources.bus, resources.etcd, resources.election
        await store_numbering(etcd, keys, config.numbering, config.previous_numbering)
        await store_rules(etcd, keys, config.labels)
        of_pods = (SparseBeaconPublisher(bus, ENDPOINTS), SparseBeaconPublisher(bus, ADDRESSES))
        others = (TablePublisher(bus, PREFIXES), TablePublisher(bus, POD_NAMES))
        tables = (TablePublisher(bus, IDENTITIES), *of_pods, *others)
        barrier = resources.mirror.barrier
        informer = Informer(resources.mirror, cache.prefixes, cache, tables, rows_to_restore(keys, cache))
        resources.mirror.witnesses = Witnesses(bus, "identity", lambda: cache.blocks, config.current_replicas)
        pods, cidrs, nodes, hosts = (
            Allocator(etcd, keys, cache, each, Random())
            for each in (numbers, prefix_range(), node_range(), host_range())
        )
        requests = Requests(etcd, keys, pods, cidrs, cache, lambda: tables[0].changelog.sequence, barrier)
        backfill = Backfill(cidrs, nodes, hosts, cache, elected=lambda: election.leading)
        addresses = AddressWriter(
            etcd, keys, cache, backfill.allocator_of, config.configured_servers, config.kube_apiserver_linger_seconds
        )
        gc = IdentityGC(
            etcd,
            keys,
            cache,
            elected=lambda: election.leading and not barrier.is_recovering,
            round_seconds=config.gc_seconds,
            steps_per_second=config.gc_per_second,
            counters=collected,
        )
        renumbering = Renumbering(bus, pods, gc, lambda: election.leading, config.renumber_seconds)
        relabel = Relabeller(bus, pods, barrier, rules=config.labels, linger_seconds=config.gc_seconds).run
        settle = partial(report_identities_ready, barrier, addresses.is_settled)
        watches = WatchServer(resources, *make_views(tables[0], of_pods[0]))
        await Replica(
            resources=resources,
            unreadable=informer.unreadable,
            publishers=tables,
            calls={**requests.calls, **Republication(requests).calls},
            loops={
                "informer": informer.run,
                "pod changes": lambda: announce_changes(bus, cache.history, informer.ready),
                "gc": gc.run,
                "backfill": backfill.run,
                "renumbering": renumbering.run,
            },
            leader_loops={
                "recovery": settle,
                "addresses": addresses.run,
                "watches": watches.run,
                "relabelling": relabel,
            },
            ready=informer.ready,
            metrics=metrics,
            withheld=(IDENTITY_OWNERS,),
        ).run()


def _make_cache(config: Config) -> IdentityCache:
    rules, match_nodes = read_label_filter(config.labels), "nodes" in config.policy_cidr_match_mode
    return IdentityCache(Keys(config.cluster), config.numbering, cidrs_match_nodes=match_nodes, rules=rules)


def _register_metrics(metrics: Metrics, cache: IdentityCache, collected: GCCounters) -> None:
    metrics.count("identity_gc", collected)
    text = "identities allocated in this cluster"
    metrics.gauges("cilium_identity", text, lambda: [({"type": "cluster_local"}, len(cache.identities))])
    text = "identities that remain in the old range after a change of the cluster ID"
    metrics.gauge("stray_identities", text, lambda: len(cache.strays))


def main() -> NoReturn:
    """Run the component as a process."""
    run_service("identity", Config, per_epoch(run))


if __name__ == "__main__":
    main()
