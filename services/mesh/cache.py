"""Cache of the mesh service: our own cluster, its connections, and what is stored of the others."""

from collections.abc import Iterable
from typing import Any, NamedTuple

import msgspec

from cilia.contracts.identities import Numbering
from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.mesh import Membership, Remote
from cilia.notify import Broadcast
from cilia.owner.cache import RowChange


class Connection(NamedTuple):
    """A stored connection, and the revision that wrote it; new credentials write it anew."""

    remote: Remote
    revision: Revision


class MeshCache:
    """Rows of our own etcd; one loop writes it."""

    def __init__(self, keys: Keys, cluster: str) -> None:
        self._keys = keys
        self.prefixes = (keys.numbering, keys.remotes)
        """Prefixes of the keys that it folds."""
        self.remotes: dict[str, Connection] = {}
        self.membership = Membership(cluster, Numbering(), (), (), "")
        """Our own claims."""
        self.changed = Broadcast()
        """News of ``remotes`` or ``membership``."""

    def clear(self) -> None:
        """Forget everything; the whole state follows."""
        self.remotes.clear()
        self.changed.notify()

    def put(self, key: str, value: bytes, revision: Revision) -> Iterable[RowChange[Any, Any]]:
        """Fold a written key in; return the changes of tables that it means."""
        if key.startswith(self._keys.remotes):
            remote = msgspec.json.decode(value, type=Remote)
            self.remotes[key.removeprefix(self._keys.remotes)] = Connection(remote, revision)
        self.changed.notify()
        return ()

    def delete(self, key: str) -> Iterable[RowChange[Any, Any]]:
        """Fold a deleted key in; return the changes of tables that it means."""
        self.remotes.pop(key.removeprefix(self._keys.remotes), None)
        self.changed.notify()
        return ()
