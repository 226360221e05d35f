"""The loadbalancer component: stores Services, allocates their addresses, and computes backends.

It publishes these tables on NATS: ``services``, ``backends``, ``announcements`` (each node's L2 and
BGP configuration), ``conditions`` (the status of objects), and those of gateways and egress
gateways. All state is in etcd, so any number of replicas can run, and each can be killed.
"""

from collections.abc import Iterator
from itertools import islice
from typing import NoReturn

from cilia.contracts.history import LOADBALANCER_HISTORY
from cilia.contracts.names import display_key
from cilia.contracts.realisation import LOADBALANCER_WAIT
from cilia.model.allocation.entry_counts import MAPS
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.epochs import per_epoch
from cilia.runtime.process.lifecycle import run_service
from cilia.store.replica.history import History
from cilia.store.replica.leadership import Candidate
from cilia.store.replica.resources import open_resources
from cilia.store.replica.service import Replica
from cilia.store.replica.watches.server import WatchServer
from services.loadbalancer.advertising.conditions import NO_POOL
from services.loadbalancer.advertising.publication import NOT_PERMITTED
from services.loadbalancer.changes.store import Store
from services.loadbalancer.changes.warnings import MAX_WARNINGS
from services.loadbalancer.config import Config
from services.loadbalancer.egress.conditions import REDUNDANT
from services.loadbalancer.egress.publication import EGRESS_NOT_PERMITTED
from services.loadbalancer.egress_checks import EgressChecks
from services.loadbalancer.gateway_services import GatewayServices
from services.loadbalancer.gateway_settings import resolver_settings
from services.loadbalancer.gateways.publication import GATEWAYS_NOT_PERMITTED
from services.loadbalancer.gateways.warnings import warn_about_state
from services.loadbalancer.informer import Informer
from services.loadbalancer.maintenance import Maintenance
from services.loadbalancer.pool_checks import PoolChecks
from services.loadbalancer.requests import Requests
from services.loadbalancer.serving.checks import GatewayChecks
from services.loadbalancer.state.records import LoadBalancerKeys
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.views import make_views
from services.loadbalancer.waiter import Waiter


async def run(config: Config) -> None:
    """Run the component until it is stopped."""
    keys = LoadBalancerKeys(config.cluster)
    async with open_resources("loadbalancer", config) as resources:
        settings = resolver_settings(config.gateway, config.ingress)
        informer = Informer(
            resources.bus, resources.etcd, keys, resources.mirror, settings, has_egress=config.egress_gateway
        )
        store, waiter = Store(informer), Waiter(resources.bus, informer)
        history = History(resources.etcd, keys.service_revisions)
        owner = Replica(
            resources=resources,
            unreadable=informer.cache.unreadable,
            publishers=informer.publishers,
            calls={
                **Requests(config, informer, store).calls,
                **LOADBALANCER_HISTORY.handled_by(history.list),
                **LOADBALANCER_WAIT.handled_by(waiter.wait),
            },
            loops={
                "informer": informer.run,
                "announcements": lambda: informer.publication.run(
                    resources.election, lambda: bool(informer.cache.advertising.specs)
                ),
                "gateways": lambda: informer.gateways.run(resources.election, lambda: informer.cache.gateways.is_used),
                "egress": lambda: _publish_egress(informer, resources.election),
                "waiter": waiter.run,
                "history": lambda: history.prune_while_leader(lambda: resources.election.leading),
            },
            leader_loops={
                "upkeep": Maintenance(config, informer, store).run,
                "pool checks": PoolChecks(informer).run,
                "egress checks": EgressChecks(informer).run,
                "gateway services": GatewayServices(config, informer, store).run,
                "gateway checks": GatewayChecks(informer).run,
                "watches": WatchServer(resources, *make_views(informer)).run,
            },
            ready=informer.ready,
            metrics=_register_metrics(informer.cache),
            warnings=lambda: tuple(islice(_warnings(informer), MAX_WARNINGS)),
        )
        await owner.run()


async def _publish_egress(informer: Informer, election: Candidate) -> None:
    """Publish also if only an agent has the feature on, because its new pods wait for the table."""
    await informer.progressed.wait_until(lambda: informer.cache.egress.is_used)
    await informer.egress.run(election, lambda: True)


def _warnings(informer: Informer) -> Iterator[str]:
    if informer.egress.is_refused:
        yield EGRESS_NOT_PERMITTED
    if informer.cache.advertising.specs and informer.publication.is_refused:
        yield NOT_PERMITTED
    problems = [(key, each) for key, row in informer.cache.conditions.items() for each in row if each.is_problem]
    yield from (f"{display_key(key)}: {each.message}" for key, each in problems if each.type != REDUNDANT)
    if (others := informer.cache.advertising.reported.get(NO_POOL)) and others.is_problem:
        yield others.message
    if informer.cache.gateways.is_used and informer.gateways.is_refused:
        yield GATEWAYS_NOT_PERMITTED
    if not informer.barrier.is_recovering:
        yield from warn_about_state(informer.cache.gateways)
    # Last, because many policies without a standby must not hide an outage.
    yield from (f"{display_key(key)}: {each.message}" for key, each in problems if each.type == REDUNDANT)


def _register_metrics(cache: Cache) -> Metrics:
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
    metrics.gauge("gateways", "gateways that serve Gateways and Ingresses", lambda: len(cache.gateways.workloads))
    metrics.gauge(
        "gateways_unprogrammed",
        "gateways whose replicas do not serve their configuration",
        lambda: sum(not each.is_programmed for each in cache.gateways.reports.values()),
    )
    metrics.gauge(
        "gateway_problems", "Gateways, routes and Ingresses with a problem", lambda: len(cache.gateways.problems)
    )
    return metrics


def main() -> NoReturn:
    """Run the component as a process."""
    run_service("loadbalancer", Config, per_epoch(run))


if __name__ == "__main__":
    main()
