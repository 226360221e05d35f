"""Atomically deletes all data about a remote cluster from the local etcd."""

from cilia.contracts.keys import Keys
from cilia.store.kvstore import Op, delete, delete_prefix


def imported_prefixes(keys: Keys) -> tuple[str, ...]:
    """Return the prefixes of imported rows; a remote's name and a slash follow each."""
    return (
        keys.remote_nodes,
        keys.remote_identities,
        keys.remote_endpoints,
        keys.remote_backends,
        keys.remote_encryption,
        keys.remote_selectors,
    )


def remove_remote(keys: Keys, name: str) -> list[Op]:
    """Return the operations that remove a connection, its credentials and its rows."""
    own = [delete(prefix + name) for prefix in (keys.remotes, keys.standings, keys.secrets, keys.remote_gateways)]
    return own + [delete_prefix(f"{prefix}{name}/") for prefix in imported_prefixes(keys)]
