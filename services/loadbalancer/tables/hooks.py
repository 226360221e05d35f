"""The calls with which the cache and the planner of changes involve a feature. No I/O.

Each call does nothing by default.
"""

from collections.abc import Callable, Iterable, Mapping

from cilia.contracts.announcements import Condition
from cilia.contracts.node_labels import NodeLabels
from cilia.contracts.service_objects import AnySpec, ServiceObject
from cilia.contracts.tables import Node
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.networks import PodPool
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import Span
from cilia.store.kvstore import Event

Fold = Callable[[str, Event], None]
"""Applies an event of etcd. The first argument is its key without the watched prefix."""
Desired = Mapping[str, ServiceObject | None]
"""The objects of a request, by key; None deletes one."""
Changed = Mapping[str, AnySpec | None]
"""The specs of those objects that differ from the stored ones."""


class FeatureTables:
    """A feature's part of the cache. A reload from etcd replaces the whole object.

    Attributes:
        folds: The etcd prefixes that only this feature watches.
        conditions: The feature's rows of the table ``conditions``, by object key.
    """

    def __init__(self, folds: Mapping[str, Fold]) -> None:
        self.folds = folds
        self.conditions: dict[str, tuple[Condition, ...]] = {}

    def on_object_change(self, key: str) -> None:
        """Record that an object, or a Service's allocation, has changed in the catalog."""

    def set_node(self, name: str, node: Node | None) -> None:
        """Record a changed node."""

    def set_labels(self, name: str, labels: NodeLabels | None) -> None:
        """Record the changed labels of a Kubernetes Node."""

    def set_pod_pool(self, name: str, pool: PodPool | None) -> None:
        """Record a changed pool of ipam."""

    def find_conflicts(self, owner_of: Callable[[str], str]) -> Steps[None]:
        """Check the feature's addresses, after a Service, a node or a pod pool has changed."""
        yield


class Admission:
    """A feature's checks of a change, in the order of the calls. Each may raise BadObject."""

    def require_enabled(self, keys: Iterable[str]) -> None:
        """Refuse to store objects that the component's settings do not allow."""

    def complete(self, desired: Desired) -> Steps[Desired]:
        """Return the objects with what the feature stores beside their documents."""
        yield
        return desired

    def check_author(self, old: ServiceObject, new: ServiceObject | None, author: str) -> None:
        """Refuse to change a stored object that the feature maintains."""

    def find_orphans(self, desired: Desired) -> Steps[dict[str, str]]:
        """Return the objects that the change must delete too, each with its author."""
        yield
        return {}

    def check_addresses(self, draft: Draft, changed: Changed) -> Steps[None]:
        """Check a change after its Services have their addresses."""
        yield

    def list_reserved(self, changed: Changed) -> Iterable[tuple[str, Span]]:
        """Return the addresses that no pod pool may take after a change, each with its user."""
        return ()

    def admit(self, desired: Desired, author: str) -> Steps[tuple[str, ...]]:
        """Check the feature's own objects, and return the warnings about the change."""
        yield
        return ()
