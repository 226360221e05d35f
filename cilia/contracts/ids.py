"""Distinct types for IDs, so that one kind of number cannot be passed as another."""

from typing import Final, NewType

Identity = NewType("Identity", int)
"""Numeric security identity, 32 bits. Bits 24..31 hold the scope: 0 for pods, and see
:mod:`cilia.contracts.identities` for the others. In scope 0, the upper bits of the remaining 24
hold the cluster ID, by default bits 16..23.
"""

EndpointId = NewType("EndpointId", int)
"""ID of an endpoint on its node: 1..65535, as in Cilium."""

NodeName = NewType("NodeName", str)
"""Name of a node, unique in the cluster; an RFC 1123 label of at most 63 characters."""

Revision = NewType("Revision", int)
"""Position in etcd's history: ``history number * REVISIONS + etcd revision``."""

REVISIONS: Final = 10**12
"""Number of revisions reserved for one history. It is more than etcd ever produces, and still exact
in JSON. Restoring etcd from a backup starts a new history, so that revisions never decrease.
"""

Incarnation = NewType("Incarnation", int)
"""ID of one registration of a node, valid until the node is removed. It is the etcd revision that
created the node's row; 0 means none.
"""


def history_of(revision: int) -> int:
    """Return the number of the history to which a revision or an incarnation belongs."""
    return revision // REVISIONS


NamedPort = tuple[str, str, int]
"""(name, protocol, port) of a port that policies can refer to by name."""
