"""Encodes the sets of pod identities behind policies of the form "allow all pods except these".

A new identity must not be allowed merely because its deny entry has not reached the node yet. The
entries for all pods (EVERY_POD) therefore apply only to the members of a *shared set*: the pod
identities that no deny rule selects. Pods whose deny rules have the same selectors use the same
set.

Agents receive each set as a bitmap of identities, in its own shard (partition) of the policy table
RESOLVED. These shards are numbered from FIRST_PEER_SET. A set is never empty, because
``reserved:pod`` is always a member.
"""

from collections.abc import Mapping
from typing import Final

from cilia.contracts.ids import Identity
from cilia.contracts.tables import FIRST_PEER_SET, PolicyEntry, PolicyKey

SHARED_SET: Final = Identity(252)
"""Pseudo-identity of the entry whose ``cookie`` is the number of a subject's shared set."""
REFERENCE_KEYS: Final = tuple(PolicyKey(egress, SHARED_SET, 0, 0, 0) for egress in (False, True))
"""Keys of the entries that refer to a subject's shared set, for ingress and for egress."""
WORD_BITS: Final = 64
"""Identities per row. ``precedence`` has the lower 32 bits, and ``cookie`` the upper."""


def is_shared_set(subject: int) -> bool:
    """Return True if a shard of RESOLVED is a shared set, not the policy of an identity."""
    return subject >= FIRST_PEER_SET


def word_key(index: int) -> PolicyKey:
    """Return the key of the row for the identities from ``index * WORD_BITS`` on."""
    return PolicyKey(False, Identity(FIRST_PEER_SET | index), 0, 0, 0)


def word_entry(bits: int) -> PolicyEntry:
    """Return the row that stores 64 bits of a set's bitmap."""
    return PolicyEntry(deny=False, precedence=bits & 0xFFFFFFFF, cookie=bits >> 32)


def is_member(rows: Mapping[PolicyKey, PolicyEntry], identity: int) -> bool:
    """Return True if the set with these rows contains an identity."""
    index, bit = divmod(identity, WORD_BITS)
    entry = rows.get(word_key(index))
    return entry is not None and bool((entry.cookie << 32 | entry.precedence) >> bit & 1)
