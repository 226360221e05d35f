"""Declares the feature: the tables ``egress`` and ``egress-nodes``, their loops and warnings."""

from collections.abc import Collection, Iterator

from cilia.contracts.egress import EGRESS, EGRESS_NODES
from cilia.contracts.ids import Revision
from cilia.runtime.concurrency.time_slice import Steps
from cilia.store.kvstore import Changes, Reset
from cilia.store.replica.leadership import Candidate
from cilia.table.publisher import TablePublisher
from services.loadbalancer.config import Config
from services.loadbalancer.egress.admission import EgressAdmission
from services.loadbalancer.egress.checks import EgressChecks, EgressWait
from services.loadbalancer.egress.conditions import REDUNDANT
from services.loadbalancer.egress.derivation import EgressTables
from services.loadbalancer.feature import Feature, FeatureWait, list_problems
from services.loadbalancer.informer import Informer, Rows
from services.loadbalancer.tables.derivation import ChangedRows


class Egress(Feature[EgressTables]):
    """Egress gateway policies."""

    name = "egress"

    def __init__(self, config: Config, informer: Informer) -> None:
        self._is_enabled = config.egress_gateway
        self._policies, self._nodes = TablePublisher(informer.bus, EGRESS), TablePublisher(informer.bus, EGRESS_NODES)
        super().__init__(informer, self._policies, self._nodes)
        self.leader_loops = {"egress checks": EgressChecks(self).run}

    def attach_tables(self) -> None:
        self.tables = EgressTables(self.informer.cache, is_enabled=self._is_enabled)
        self.informer.cache.attach(self.tables, EgressAdmission(self.tables))

    def derive(self, step: Reset | Changes, services: ChangedRows) -> Steps[Rows]:
        policies, nodes, conditions = yield from self.tables.recompute()
        return {self._policies: policies, self._nodes: nodes, self.informer.conditions: conditions}

    def begin_wait(self, revision: Revision, keys: Collection[str]) -> FeatureWait:
        return EgressWait(self, keys)

    def warnings(self) -> Iterator[str]:
        return (text for kind, text in list_problems(self.tables.conditions) if kind != REDUNDANT)

    def minor_warnings(self) -> Iterator[str]:
        """Many policies without a standby must not hide an outage."""
        return (text for kind, text in list_problems(self.tables.conditions) if kind == REDUNDANT)

    async def publish(self, election: Candidate) -> None:
        """Publish also if only an agent has the feature on, because its new pods wait for that."""
        await self.informer.progressed.wait_until(lambda: self.tables.is_used)
        await super().publish(election)
