"""Tracks which configuration resources one Envoy has received over xDS, and which to send next.
No I/O.

Each update carries one resource, because Envoy accepts or rejects an update as a whole.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

CLUSTER: Final = "type.googleapis.com/envoy.config.cluster.v3.Cluster"
ENDPOINTS: Final = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
LISTENER: Final = "type.googleapis.com/envoy.config.listener.v3.Listener"
ROUTES: Final = "type.googleapis.com/envoy.config.route.v3.RouteConfiguration"
SECRET: Final = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret"
WILDCARD_TYPES: Final = (CLUSTER, LISTENER)
"""Envoy subscribes to all resources of these types, and to the others by name."""
_STAGES: Final = ((SECRET, ENDPOINTS, CLUSTER), (LISTENER, ROUTES))
"""A stage waits for the previous one, so that no route names a cluster that is not ready."""

Key = tuple[str, str]
"""Type URL and name."""


class Resource(NamedTuple):
    """A serialised resource. Its version is a hash, so that it survives a restart of the server."""

    body: bytes
    version: str


class Update(NamedTuple):
    """A message to Envoy. Without a resource it removes the name; without a name it is empty."""

    nonce: str
    key: Key
    resource: Resource | None


class Session:
    """One stream.

    Attributes:
        rejected: The last version that Envoy rejected of each resource, and its reason.
    """

    def __init__(self) -> None:
        self.rejected: dict[Key, tuple[str, str]] = {}
        self._types: set[str] = set()
        self._answered_types: set[str] = set()
        self._subscribed: set[Key] = set()
        self._sent: dict[Key, str] = {}
        self._pending: dict[str, Update] = {}
        self._nonce = 0

    @property
    def is_settled(self) -> bool:
        """Return True if Envoy has answered everything. Valid directly after :meth:`plan`."""
        return not self._pending and self._answered_types.issuperset(WILDCARD_TYPES)

    def subscribe(self, type_url: str, added: Iterable[str], removed: Iterable[str], held: Mapping[str, str]) -> None:
        """Record a change of subscriptions. ``held`` are the versions from an earlier stream."""
        self._types.add(type_url)
        for name in removed:
            self._subscribed.discard((type_url, name))
            self._sent.pop((type_url, name), None)
        for name in added:
            self._subscribed.add((type_url, name))
            self._sent.pop((type_url, name), None)
        self._sent.update({(type_url, name): version for name, version in held.items()})

    def acknowledge(self, nonce: str, error: str | None = None) -> None:
        """Record Envoy's answer to an update."""
        update = self._pending.pop(nonce, None)
        if update and update.resource and error is not None:
            self.rejected[update.key] = update.resource.version, error

    def plan(self, desired: Mapping[Key, Resource]) -> list[Update]:
        """Return the updates that are safe to send now, and record them as sent."""
        changed = [key for key, each in desired.items() if self._sent.get(key) != each.version and self._wants(key)]
        for stage in _STAGES:
            updates = [self._update(key, desired[key]) for kind in stage for key in changed if key[0] == kind]
            # Envoy does not finish its start until it has an answer of each wildcard type.
            unanswered = self._types.intersection(stage, WILDCARD_TYPES) - self._answered_types
            updates += [self._update((kind, ""), None) for kind in unanswered]
            if any(update.key[0] in stage for update in self._pending.values()):
                return updates
        unused = sorted(self._sent.keys() - desired.keys())
        for kind in (LISTENER, CLUSTER):  # Envoy unsubscribes from the other types by itself
            if updates := [self._update(key, None) for key in unused if key[0] == kind]:
                return updates
        return []

    def _wants(self, key: Key) -> bool:
        return key[0] in self._types if key[0] in WILDCARD_TYPES else key in self._subscribed

    def _update(self, key: Key, resource: Resource | None) -> Update:
        self._nonce += 1
        self._answered_types.add(key[0])
        if resource:
            self._sent[key] = resource.version
        else:
            self._sent.pop(key, None)
        update = self._pending[str(self._nonce)] = Update(str(self._nonce), key, resource)
        return update
