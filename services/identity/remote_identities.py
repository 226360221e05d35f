"""Tracks the identities that the mesh component has imported from remote clusters. No I/O."""

from cilia.contracts.ids import Identity


class RemoteIdentities:
    """The canonical labels of each remote identity.

    A new cluster can reuse an identity of a cluster that has left. An entry is therefore removed
    only when the etcd key that last wrote it is deleted.
    """

    def __init__(self) -> None:
        self._known: dict[Identity, tuple[str, str]] = {}

    def labels_of(self, identity: Identity) -> str:
        """Return an identity's canonical labels; empty if no remote has it."""
        return self._known.get(identity, ("", ""))[1]

    def put(self, key: str, canonical: str) -> Identity:
        """Apply a write of an identity's etcd key, and return the identity."""
        identity = _number(key)
        self._known[identity] = key, canonical
        return identity

    def delete(self, key: str) -> Identity:
        """Apply the deletion of an identity's etcd key, and return the identity."""
        identity = _number(key)
        if self._known.get(identity, ("", ""))[0] == key:
            del self._known[identity]
        return identity


def _number(key: str) -> Identity:
    return Identity(int(key.rpartition("/")[2]))
