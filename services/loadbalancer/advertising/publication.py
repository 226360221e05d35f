"""Publishes the nodes' L2 and BGP configuration, and objects' status conditions, on NATS.

These are the tables ``announcements`` and ``conditions``. If the NATS permissions do not include
them yet, publishing waits until ``cilia pki init`` has updated the permissions.
"""

from typing import Final

from cilia.bus import Bus
from cilia.contracts.announcements import ANNOUNCEMENTS, CONDITIONS
from cilia.contracts.ids import Revision
from cilia.store.kvstore import Changes, Reset
from cilia.store.replica.informer import commit_step
from cilia.store.replica.optional_tables import OptionalTables
from cilia.table.publisher import TablePublisher
from services.loadbalancer.advertising.derivation import ChangedRows

NOT_PERMITTED: Final = "L2 policies and BGP objects have no effect until 'cilia pki init' updates the NATS permissions"


class AnnouncementPublisher(OptionalTables):
    """The publishers of both tables."""

    def __init__(self, bus: Bus) -> None:
        self._announcements = TablePublisher(bus, ANNOUNCEMENTS)
        self.conditions = TablePublisher(bus, CONDITIONS)
        super().__init__(bus, self._announcements, self.conditions)

    @property
    def last_change(self) -> Revision:
        """The revision from which on every node's announcements are as they are now."""
        heads = self._announcements.changelog.heads
        return Revision(max(dict(heads.since(heads.start)).values(), default=heads.start))

    def commit(self, changed: ChangedRows, step: Reset | Changes, epoch: int) -> None:
        """Commit the rows that one step of etcd changed."""
        commit_step(self._announcements, changed.announcements, step, epoch)
        commit_step(self.conditions, changed.conditions, step, epoch)
