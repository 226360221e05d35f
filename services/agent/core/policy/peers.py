"""Finds the peer identities whose pod addresses a policy needs in the ipcache. No I/O.

A rule for all pods also covers pods that have no ipcache entry of their own. A node therefore needs
addresses only for the identities that a policy treats differently from other pods. A rule for all
pods is stored in one of two ways: once under ``EVERY_POD``, or under ``Reserved.POD`` and under
each identity.

Each remote cluster has a default identity (*unknown pod*) for its pod networks. Its other
identities have policy entries only where they are treated differently from that default. Those
entries are marked as remote, so they never equal the entries of a rule for all pods.
"""

from collections.abc import Iterable, Set
from typing import Final, Protocol

from cilia.contracts.identities import FIRST_ALLOCATED, PREFIX_SCOPE, Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.tables import EVERY_POD, UNKNOWN_PODS, PolicyEntry, PolicyKey

RESERVED_PODS: Final = (Identity(Reserved.INIT), Identity(Reserved.HEALTH))
"""Reserved identities of pods without their own labels. Rules for all pods may not match them."""
_LISTED_BESIDE: Final = frozenset({Identity(Reserved.POD), *RESERVED_PODS})
_COMPARED: Final = _LISTED_BESIDE | {Identity(EVERY_POD)}


class PeerAddresses(Protocol):
    """Addresses of peers in the kernel (services.agent.core.ipcache.peers)."""

    async def prepare(self, history: int) -> None:
        """Prepare the ipcache for the first policy after a start, or of a new history of etcd."""
        ...

    def set_pending(self, subject: Identity, peers: Set[Identity], /) -> None:
        """Subscribe to the peers that a subject's next policy selects."""
        ...

    def are_programmed(self, subject: Identity, /) -> bool:
        """Return True if the kernel has the addresses that a subject's next policy needs."""
        ...

    def mark_enforced(self, subject: Identity, /) -> None:
        """Record that a subject's next policy is now enforced."""
        ...

    def forget(self, subject: Identity, /) -> None:
        """Note that a subject has no policy any more."""
        ...


def distinguished_peers(entries: Iterable[tuple[PolicyKey, PolicyEntry]]) -> frozenset[Identity]:
    """Return the pod identities that a subject's entries treat differently from other pods."""
    rows = [
        (key, entry)
        for key, entry in entries
        if (FIRST_ALLOCATED <= key.identity < PREFIX_SCOPE or key.identity in _COMPARED)
        and not (entry.peer_set and entry.precedence == UNKNOWN_PODS)
    ]
    named = {key.identity for key, _ in rows}
    if named.isdisjoint(_LISTED_BESIDE):  # the usual case: any entry sets its peer apart
        return frozenset(named.union(RESERVED_PODS) - {EVERY_POD} if EVERY_POD in named else named)
    by_peer: dict[int, set[tuple[bool, int, int, int, PolicyEntry]]] = {each: set() for each in _COMPARED | named}
    for key, entry in rows:
        by_peer[key.identity].add((key.egress, key.protocol, key.port, key.port_bits, entry))
    beside, once = by_peer.pop(Reserved.POD), by_peer.pop(EVERY_POD)
    return frozenset(
        Identity(identity)
        for identity, about in by_peer.items()
        if about != (beside | once if identity in RESERVED_PODS else beside)
    )
