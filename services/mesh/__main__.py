"""Exports this cluster's state to a mesh and imports that of other clusters (docs/guides/mesh.md).

It publishes the tables ``clusters`` and ``remote-nodes`` on NATS. All state is in etcd, so any
number of replicas can run, and each can be killed at any time.
"""

from typing import NoReturn

from cilia.contracts.keys import Keys
from cilia.contracts.mesh import CLUSTERS, REMOTE_NODES
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.epochs import per_epoch
from cilia.runtime.process.lifecycle import run_service
from cilia.store.replica.informer import Informer
from cilia.store.replica.leadership import leader_fence
from cilia.store.replica.marks import Step
from cilia.store.replica.resources import open_resources
from cilia.store.replica.service import Replica
from cilia.store.replica.vault import Vault
from cilia.table.publisher import TablePublisher
from services.mesh.cache import MeshCache
from services.mesh.config import Config
from services.mesh.connections import Connections
from services.mesh.exports.exporter import Exporter
from services.mesh.exports.services import ServiceTables
from services.mesh.exports.shared_backends import SharedBackends
from services.mesh.gateway.presence import find_own_gateway, keep_registered
from services.mesh.gateway.subsystem import run_gateway
from services.mesh.imports.subsystem import Imports
from services.mesh.recovery import report_clusters
from services.mesh.reporter import Reporter


async def run(config: Config) -> None:
    """Run the component until it is stopped."""
    keys, metrics = Keys(config.cluster), Metrics()
    async with open_resources("mesh", config) as resources:
        bus, etcd, leads = resources.bus, resources.etcd, leader_fence(keys, "mesh", config.replica)
        own = await find_own_gateway(etcd, keys, config)
        cache = MeshCache(keys, config, own)
        shares = SharedBackends(cache.choice)
        services = ServiceTables(bus, shares)
        tables = (TablePublisher(bus, CLUSTERS), TablePublisher(bus, REMOTE_NODES))
        informer = Informer(resources.mirror, cache.prefixes, cache, tables, cache.live_rows)
        barrier = resources.mirror.barrier
        exporter = Exporter(
            etcd=etcd,
            keys=keys,
            config=config,
            leader_fence=leads,
            backlog=cache.choice.backlog,
            shares=shares,
            revision=lambda: tables[0].changelog.sequence,
            is_numbered=lambda: cache.membership.numbering.cluster_id > 0,
            is_current=lambda: not resources.checks.degraded_reason() and not barrier.is_before(Step.IMPORTED),
            has_backends=lambda: services.has_reached(barrier.marks.revision_of(Step.IMPORTED, "")),
        )
        vault = Vault(resources, keys.secrets)
        imports = Imports(etcd=etcd, keys=keys, config=config, cache=cache, leader_fence=leads, vault=vault)
        reporter = Reporter(bus, config, cache, imports.reports)
        imports.register_metrics(metrics)
        exporter.register_metrics(metrics)
        reporter.register_metrics(metrics)
        owner = Replica(
            resources=resources,
            unreadable=informer.unreadable,
            publishers=tables,
            calls={**Connections(etcd, keys, cache, shares.cluster_ips, vault).calls, **vault.calls},
            loops={
                "informer": informer.run,
                "gateway": lambda: run_gateway(
                    config, lambda name: name in cache.remotes, informer.ready, imports.gateways.learn
                ),
                "address": lambda: keep_registered(etcd, keys, own),
                **services.loops(),
            },
            leader_loops={
                "exports": exporter.run,
                "imports": imports.run,
                "recovery": lambda: report_clusters(barrier, cache, imports, config),
                "reports": reporter.run,
                "vault": vault.run,
            },
            ready=informer.ready,
            metrics=metrics,
            warnings=vault.warnings,
        )
        await owner.run()


def main() -> NoReturn:
    """Run the component as a process."""
    run_service("mesh", Config, per_epoch(run))


if __name__ == "__main__":
    main()
