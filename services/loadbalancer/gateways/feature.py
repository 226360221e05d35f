"""Declares the feature: the three tables of gateways, their loops, warnings and metrics."""

from collections.abc import Collection, Iterable

from cilia.contracts.ids import Revision
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.store.kvstore import Changes, Reset
from services.loadbalancer.changes.store import Store
from services.loadbalancer.config import Config
from services.loadbalancer.feature import Feature, FeatureWait
from services.loadbalancer.gateways.admission import GatewayAdmission, warn_about_state
from services.loadbalancer.gateways.checks import GatewayChecks
from services.loadbalancer.gateways.derivation import GatewayTables
from services.loadbalancer.gateways.publication import GatewayPublisher, RecoveryGate
from services.loadbalancer.gateways.services import GatewayServices
from services.loadbalancer.gateways.settings import resolver_settings
from services.loadbalancer.gateways.waits import GatewayWait
from services.loadbalancer.informer import Informer, Rows
from services.loadbalancer.tables.derivation import ChangedRows


class Gateways(Feature[GatewayTables]):
    """Gateways and Ingresses."""

    name = "gateways"

    def __init__(self, config: Config, informer: Informer, store: Store) -> None:
        self._settings = resolver_settings(config.gateway, config.ingress)
        self.publisher = publisher = GatewayPublisher(informer.bus)
        super().__init__(informer, *publisher.tables, gate=RecoveryGate(informer.barrier))
        self.leader_loops = {
            "gateway services": GatewayServices(config, self, publisher, store).run,
            "gateway checks": GatewayChecks(self, publisher).run,
        }

    def attach_tables(self) -> None:
        self.tables = GatewayTables(self.informer.cache, self._settings)
        self.informer.cache.attach(self.tables, GatewayAdmission(self.tables))

    def derive(self, step: Reset | Changes, services: ChangedRows) -> Steps[Rows]:
        changed = yield from self.tables.recompute()
        self.publisher.note_changes(step, self.tables, changed, services)
        return dict(zip(self.publisher.tables, (changed.parts, changed.workloads, changed.statuses), strict=True))

    def begin_wait(self, revision: Revision, keys: Collection[str]) -> FeatureWait:
        return GatewayWait(self, self.publisher, revision, keys)

    def warnings(self) -> Iterable[str]:
        return () if self.informer.barrier.is_recovering else warn_about_state(self.tables)

    def register_metrics(self, metrics: Metrics) -> None:
        metrics.gauge("gateways", "gateways that serve Gateways and Ingresses", lambda: len(self.tables.workloads))
        metrics.gauge(
            "gateways_unprogrammed",
            "gateways whose replicas do not serve their configuration",
            lambda: sum(not each.is_programmed for each in self.tables.reports.values()),
        )
        metrics.gauge(
            "gateway_problems", "Gateways, routes and Ingresses with a problem", lambda: len(self.tables.problems)
        )
