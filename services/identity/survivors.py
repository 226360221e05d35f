"""Lists the rows to write again after an etcd restore (:mod:`cilia.owner.survivors`).

These are the endpoints, their identities and the numbering, because the pods are still running.
Rows of remote clusters are left out, because the mesh component imports them again.
"""

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.node_addresses import address_keys
from cilia.owner.survivors import Survivors
from services.identity.cache import IdentityCache
from services.identity.holds import held_key


def survivors_of(keys: Keys, cache: IdentityCache) -> Survivors:
    """Return the rows as the cache has them."""

    def rows() -> dict[str, bytes]:
        identities = cache.identities.items()
        numbers = {
            canonical: cache.number_of(canonical) or number for number, canonical in identities
        }  # twins share one
        addresses = cache.addresses.stored.items()
        return {
            **({keys.numbering: msgspec.json.encode(cache.numbering)} if cache.numbering_revision else {}),
            **{keys.identity(number): canonical.encode() for number, canonical in identities},
            **{keys.identity_value(canonical): str(number).encode() for canonical, number in numbers.items()},
            **dict.fromkeys((key for key in cache.uses if key.startswith(keys.identity_refs)), b""),
            **dict.fromkeys(map(keys.identity_unused, cache.marks), b""),
            **{held_key(keys, criterion): b"" for criterion in cache.addresses.held},
            **{address_keys(keys) + address: msgspec.json.encode(each.labels) for address, each in addresses},
            **{keys.endpoint(row.node, row.id): msgspec.json.encode(row) for row in cache.endpoints.rows},
        }

    return Survivors((keys.all_identities, keys.endpoints), rows)
