"""Lists the records that the identity component rewrites after etcd is restored from a backup.

These are the endpoints, their identities, and the cluster ID with its bit width. They must not
revert to the backup, because the pods are still running. Records of remote clusters are left out,
because the mesh component imports them again. See :mod:`cilia.store.replica.live_rows`.
"""

from collections.abc import Iterator

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.node_addresses import address_keys
from cilia.store.replica.live_rows import LiveRows
from services.identity.cache import IdentityCache
from services.identity.holds import held_key


def rows_to_restore(keys: Keys, cache: IdentityCache) -> LiveRows:
    """Return the cached rows that must survive a restore."""

    def rows() -> Iterator[tuple[str, bytes]]:
        if cache.numbering_revision:
            yield keys.numbering, msgspec.json.encode(cache.numbering)
        for number, canonical in cache.identities.items():
            yield keys.identity(number), canonical.encode()
            # A legacy identity and its replacement share this key.
            yield keys.identity_value(canonical), str(cache.identity_of(canonical) or number).encode()
        yield from ((key, b"") for key in cache.uses)
        yield from ((keys.identity_unused(number), b"") for number in cache.marks)
        yield from ((held_key(keys, criterion), b"") for criterion in cache.addresses.held)
        for address, stored in cache.addresses.stored.items():
            yield address_keys(keys) + address, msgspec.json.encode(stored.labels)
        for row in cache.endpoints.rows:
            yield keys.endpoint(row.node, row.id), msgspec.json.encode(row)

    return LiveRows((keys.all_identities, keys.endpoints), rows)
