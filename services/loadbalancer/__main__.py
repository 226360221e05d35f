"""The loadbalancer component: stores Services, allocates their addresses, and computes backends.

It publishes these tables on NATS: ``services``, ``backends``, ``announcements`` (each node's L2 and
BGP configuration), ``conditions`` (the status of objects), and those of gateways and egress
gateways. All state is in etcd, so any number of replicas can run, and each can be killed.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any, NoReturn

from cilia.contracts.history import LOADBALANCER_HISTORY
from cilia.contracts.realisation import LOADBALANCER_WAIT
from cilia.contracts.recovery import APPLIED_EGRESS
from cilia.model.allocation.entry_counts import MAPS
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.epochs import per_epoch
from cilia.runtime.process.lifecycle import run_service
from cilia.store.replica.applied import report_applied
from cilia.store.replica.history import History
from cilia.store.replica.resources import open_resources
from cilia.store.replica.service import Replica
from cilia.store.replica.watches.server import WatchServer
from services.loadbalancer.advertising.feature import Advertising
from services.loadbalancer.changes.store import Store
from services.loadbalancer.changes.warnings import MAX_WARNINGS
from services.loadbalancer.config import Config
from services.loadbalancer.egress.feature import Egress
from services.loadbalancer.feature import Feature, list_problems
from services.loadbalancer.gateways.feature import Gateways
from services.loadbalancer.informer import Informer
from services.loadbalancer.maintenance import Maintenance
from services.loadbalancer.requests import Requests
from services.loadbalancer.state.records import LoadBalancerKeys
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.views import make_views
from services.loadbalancer.waiter import Waiter


def open_features(config: Config, informer: Informer, store: Store) -> tuple[Advertising, Gateways, Egress]:
    """Connect the features to the informer. A client's wait covers them in this order."""
    return Advertising(informer), Gateways(config, informer, store), Egress(config, informer)


async def run(config: Config) -> None:
    """Run the component until it is stopped."""
    keys = LoadBalancerKeys(config.cluster)
    async with open_resources("loadbalancer", config) as resources:
        informer = Informer(resources.bus, resources.etcd, keys, resources.mirror, config.external_networks)
        store, history = Store(informer), History(resources.etcd, keys.service_revisions)
        features = open_features(config, informer, store)
        waiter = Waiter(informer, features)
        owner = Replica(
            resources=resources,
            unreadable=informer.cache.unreadable,
            publishers=(*informer.publishers, informer.conditions),
            calls={
                **Requests(config, informer, store).calls,
                **LOADBALANCER_HISTORY.handled_by(history.list),
                **LOADBALANCER_WAIT.handled_by(waiter.wait),
            },
            loops={
                "informer": informer.run,
                **{each.name: partial(each.publish, resources.election) for each in features},
                "waiter": waiter.run,
                "history": lambda: history.prune_while_leader(lambda: resources.election.leading),
            },
            leader_loops={
                "upkeep": Maintenance(config, informer, store).run,
                "applied": partial(report_applied, informer, informer.barrier, informer.count_applied, APPLIED_EGRESS),
                **{name: loop for each in features for name, loop in each.leader_loops.items()},
                "watches": WatchServer(resources, *make_views(informer)).run,
            },
            ready=informer.ready,
            metrics=_register_metrics(informer.cache, features),
            warnings=lambda: tuple(islice(_warnings(informer.cache, features), MAX_WARNINGS)),
        )
        await owner.run()


def _warnings(cache: Cache, features: Sequence[Feature[Any]]) -> Iterator[str]:
    yield from (text for _, text in list_problems(cache.tables.conditions.rows))
    for feature in features:
        yield from feature.warnings()
    for feature in features:
        yield from feature.minor_warnings()


def _register_metrics(cache: Cache, features: Sequence[Feature[Any]]) -> Metrics:
    metrics = Metrics()
    metrics.gauge("services", "Services in the cluster", lambda: len(cache.tables.services))
    metrics.gauge("services_pending", "Services that lack a LoadBalancer address", lambda: len(cache.catalog.pending))
    metrics.gauge("service_backends", "backends of all Services", lambda: len(cache.tables.backends))
    metrics.gauge(
        "service_backends_left_out",
        "remote-cluster backends that do not fit into the nodes' maps",
        lambda: sum(cache.tables.left_out.values()),
    )
    metrics.gauge(
        "service_map_share",
        "upper estimate of the fill ratio of a node's fullest Service map",
        lambda: max(
            (own + remote) / each.max_entries
            for each, own, remote in zip(MAPS, cache.tables.demand, cache.tables.quota.required_entries, strict=True)
        ),
    )
    for feature in features:
        feature.register_metrics(metrics)
    return metrics


def main() -> NoReturn:
    """Run the component as a process."""
    run_service("loadbalancer", Config, per_epoch(run))


if __name__ == "__main__":
    main()
