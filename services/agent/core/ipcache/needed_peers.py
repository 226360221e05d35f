"""Tracks which identities this node's policies select as peers, because the ipcache needs the
addresses of their pods. No I/O.

The identities are reference-counted. During a policy update, the peers of both the old and the new
policy count.
"""

from collections import Counter
from collections.abc import Set

from cilia.contracts.ids import Identity

NO_PEERS = frozenset[Identity]()


class NeededPeers:
    """The peer identities of each subject's enforced policy and of its pending policy."""

    def __init__(self) -> None:
        self._in_force: dict[Identity, Set[Identity]] = {}
        self._next: dict[Identity, Set[Identity]] = {}
        self._users = Counter[Identity]()
        self._changed: set[Identity] = set()

    def __contains__(self, identity: Identity) -> bool:
        return identity in self._users

    def __len__(self) -> int:
        return len(self._users)

    def pending_peers(self, subject: Identity) -> Set[Identity]:
        """Return the peers of a subject's next policy."""
        return self._next.get(subject, NO_PEERS)

    def take_changes(self) -> Set[Identity]:
        """Return the identities that became needed or unneeded since the last call."""
        changed, self._changed = self._changed, set()
        return changed

    def set_pending(self, subject: Identity, peers: Set[Identity]) -> None:
        """Record the peers of a subject's next policy."""
        self._replace(self._next, subject, peers)

    def mark_enforced(self, subject: Identity) -> None:
        """Record that a subject's next policy is now enforced."""
        self._replace(self._in_force, subject, self.pending_peers(subject))

    def forget(self, subject: Identity) -> None:
        """Note that a subject has no policy any more."""
        self._replace(self._next, subject, NO_PEERS)
        self._replace(self._in_force, subject, NO_PEERS)

    def _replace(self, policy: dict[Identity, Set[Identity]], subject: Identity, peers: Set[Identity]) -> None:
        before = policy.pop(subject, NO_PEERS)
        if peers:
            policy[subject] = peers
        for peer in peers - before:
            self._adjust_refcount(peer, 1)
        for peer in before - peers:
            self._adjust_refcount(peer, -1)

    def _adjust_refcount(self, peer: Identity, step: int) -> None:
        was_needed = peer in self._users
        self._users[peer] += step
        if not self._users[peer]:
            del self._users[peer]
        if was_needed != (peer in self._users):
            self._changed ^= {peer}
