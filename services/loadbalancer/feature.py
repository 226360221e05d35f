"""The base classes of the features, which share the Services' objects, allocator and revisions.

A feature is one folder, whose ``feature.py`` declares its tables, loops, warnings and waits. Only
``__main__`` imports that module.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, ClassVar, Generic, TypeVar

from cilia.bus.rpc.node_poll import NodePoll
from cilia.contracts.announcements import Condition
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.loadbalancer import ServiceScope, ServicesInForce
from cilia.contracts.names import display_key
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from cilia.store.kvstore import Changes, Reset
from cilia.store.replica.leadership import Candidate, publish_while_elected
from cilia.table.gate import Gate
from cilia.table.publisher import TablePublisher
from services.loadbalancer.informer import Informer, Rows
from services.loadbalancer.tables.derivation import ChangedRows
from services.loadbalancer.tables.hooks import FeatureTables

T = TypeVar("T", bound=FeatureTables)


class FeatureWait:
    """A feature's part of one client's wait for some objects.

    The methods are in the order of their calls. The waiter holds the informer's turn from
    ``find_services`` to ``describe_unready``, and repeats those calls until all objects are ready.
    """

    def __init__(self, owned: Collection[str] = ()) -> None:
        self.owned = owned
        """The keys of the objects that the nodes do not program together with the Services."""
        self.poll = NodePoll()

    def find_services(self, names: Collection[str]) -> Iterable[str]:
        """Return the Services that the nodes must program besides those of the change."""
        return ()

    def extend_scope(self, scope: ServiceScope) -> ServiceScope:
        """Add what else the nodes must confirm together with those Services."""
        return scope

    def describe_unready(self) -> Iterable[str]:
        """Return why the objects cannot work yet, whatever the nodes do."""
        return ()

    def find_obstacle(self, response: ServicesInForce) -> str:
        """Return what is missing on a node that has programmed the scope; empty if nothing is."""
        return ""

    async def run(self, done: dict[str, ServicesInForce]) -> None:
        """Wait for the rest, and update the nodes' results. The caller must set a timeout."""

    def describe_progress(self) -> tuple[Iterable[NodeName], tuple[str, ...]]:
        """Return the stragglers and the reasons at the end of the wait."""
        return self.poll.late, self.poll.reasons


class Feature(ABC, Generic[T]):
    """Connects a feature to the informer, which must not run yet.

    Args:
        gate: Decides which snapshot requests are served; by default, the recovery's barrier.

    Attributes:
        tables: Its part of the cache, which each reload replaces.
        leader_loops: The loops that run only while this replica leads.
    """

    name: ClassVar[str]

    def __init__(self, informer: Informer, *publishers: TablePublisher[Any, Any], gate: Gate | None = None) -> None:
        self.informer, self._publishers = informer, publishers
        self.leader_loops: dict[str, Loop] = {}
        self.tables: T
        self.attach_tables()
        informer.cleared.subscribe(self.attach_tables)
        informer.derivations.append(self.derive)
        for publisher in publishers:
            publisher.guard(gate or informer.barrier)

    @abstractmethod
    def attach_tables(self) -> None:
        """Set ``tables`` to empty ones, and attach them to the cache."""

    @abstractmethod
    def derive(self, step: Reset | Changes, services: ChangedRows) -> Steps[Rows]:
        """Bring the tables up to date after a step, and return the changed rows of each."""

    @abstractmethod
    def begin_wait(self, revision: Revision, keys: Collection[str]) -> FeatureWait:
        """Return the feature's part of a wait for the objects of a change."""

    @abstractmethod
    def warnings(self) -> Iterable[str]:
        """Return the warnings for ``cilia status``."""

    def minor_warnings(self) -> Iterable[str]:
        """Return the warnings that must not displace those of other features."""
        return ()

    def register_metrics(self, metrics: Metrics) -> None:
        """Add the feature's metrics."""

    @property
    def last_change(self) -> Revision:
        """The revision from which on the first published table is as it is now."""
        heads = self._publishers[0].changelog.heads
        return Revision(max(dict(heads.since(heads.start)).values(), default=heads.start))

    async def publish(self, election: Candidate) -> None:
        """Publish the tables until cancelled."""
        async with asyncio.TaskGroup() as group:
            for publisher in self._publishers:
                for name, loop in publisher.loops().items():
                    group.create_task(loop(), name=name)
            await publish_while_elected(election, self._publishers)


def list_problems(conditions: Mapping[str, tuple[Condition, ...]]) -> Iterator[tuple[str, str]]:
    """Yield the type and the warning of each condition that is a problem."""
    for key, row in conditions.items():
        yield from ((each.type, f"{display_key(key)}: {each.message}") for each in row if each.is_problem)
