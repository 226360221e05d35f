"""Publishes the tables ``egress`` and ``egress-nodes`` on NATS."""

from typing import Final

from cilia.bus import Bus
from cilia.contracts.egress import EGRESS, EGRESS_NODES
from cilia.contracts.ids import Revision
from cilia.store.kvstore import Changes, Reset
from cilia.store.replica.informer import commit_step
from cilia.store.replica.optional_tables import OptionalTables
from cilia.table.publisher import TablePublisher
from services.loadbalancer.egress.derivation import ChangedRows

EGRESS_NOT_PERMITTED: Final = (
    "agents receive no egress gateway policies until 'cilia pki init' updates the NATS permissions"
)


class EgressPublisher(OptionalTables):
    """The publishers of both tables."""

    def __init__(self, bus: Bus) -> None:
        self._policies, self._nodes = TablePublisher(bus, EGRESS), TablePublisher(bus, EGRESS_NODES)
        super().__init__(bus, self._policies, self._nodes)

    @property
    def last_change(self) -> Revision:
        """The revision from which on the policies are as they are now."""
        heads = self._policies.changelog.heads
        return Revision(max(dict(heads.since(heads.start)).values(), default=heads.start))

    def commit(self, changed: ChangedRows, step: Reset | Changes, epoch: int) -> None:
        """Commit the rows that one step of etcd changed."""
        commit_step(self._policies, changed.policies, step, epoch)
        commit_step(self._nodes, changed.nodes, step, epoch)
