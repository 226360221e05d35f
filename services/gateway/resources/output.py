"""Holds the current resources, and tracks which of them changed."""

from collections.abc import Hashable, Mapping
from hashlib import sha256

from cilia.envoy.xds.session import Key, Resource


class Output:
    """Serialised resources. Each has one owner, such as a port or an upstream."""

    def __init__(self) -> None:
        self.resources: dict[Key, Resource] = {}
        self._owned: dict[Hashable, tuple[Key, ...]] = {}
        self._changed: set[Key] = set()

    def replace(self, owner: Hashable, bodies: Mapping[Key, bytes]) -> None:
        """Make ``bodies`` the only resources of an owner."""
        for key in self._owned.pop(owner, ()):
            if key not in bodies:
                del self.resources[key]
                self._changed.add(key)
        for key, body in bodies.items():
            if key not in self.resources or self.resources[key].body != body:
                self.resources[key] = Resource(body, sha256(body).hexdigest()[:24])
                self._changed.add(key)
        if bodies:
            self._owned[owner] = tuple(bodies)

    def take_changes(self) -> set[Key]:
        """Return the keys that were changed or removed since the last call."""
        changed, self._changed = self._changed, set()
        return changed
