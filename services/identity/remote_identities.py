"""Identities of remote clusters, as mesh stores them. Pure."""

from cilia.contracts.ids import Identity


class RemoteIdentities:
    """Canonical labels by number. A number may pass from a cluster that has left to a new one, so
    only the key that brought it takes it away.
    """

    def __init__(self) -> None:
        self._known: dict[Identity, tuple[str, str]] = {}

    def labels_of(self, identity: Identity) -> str:
        """Return an identity's canonical labels; empty if no remote has it."""
        return self._known.get(identity, ("", ""))[1]

    def put(self, key: str, canonical: str) -> Identity:
        """Take a written key; return its identity."""
        identity = _number(key)
        self._known[identity] = key, canonical
        return identity

    def delete(self, key: str) -> Identity:
        """Take a deleted key; return its identity."""
        identity = _number(key)
        if self._known.get(identity, ("", ""))[0] == key:
            del self._known[identity]
        return identity


def _number(key: str) -> Identity:
    return Identity(int(key.rpartition("/")[2]))
