"""Tells an agent which of its pods' denials it must keep, because the other end's node lags.

The response depends only on the current policy and on the acknowledgements, so any replica can give
it, also right after its start. See docs/internals/tables.md.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.realisation import Grants, LaggingPeers, PeerLimits, WaitKnown
from cilia.contracts.shared_rules import SHARED_RULES
from cilia.model.entries.access import ALL_PORTS, Limits, PeerTables
from cilia.runtime.concurrency.time_slice import run_sliced
from services.policy.resolution.informer import PolicyInformer

MAX_PAIRS: Final = 1 << 16
"""Maximum number of pairs of a subject and a lagging peer that one response covers."""
FEW_PAIRS: Final = 256
LARGE_RESPONSES_PER_SECOND: Final = 100
PEERS_PER_TURN: Final = 16
"""The engine is released after the entries of this many peers have been read."""
MAX_NAMED_NODES: Final = 8

Ports = tuple[tuple[int, int, int, int], ...]
_NO_LIMITS: Final[Ports] = ((*ALL_PORTS, int(Limits.NONE)),)


@dataclass(frozen=True, slots=True)
class _Lag:
    """The nodes that may lack a withdrawal up to ``revision``, and the identities that it affects.

    It stays a safe answer while that revision is the newest, because nodes only catch up.
    """

    revision: Revision
    nodes: tuple[NodeName, ...]
    peers: frozenset[Identity]
    expires: float


@dataclass(slots=True)
class _PeerPolicy:
    """One version of a lagging peer's entries."""

    version: object
    directions: Mapping[bool, PeerTables]
    _ports: dict[tuple[bool, Identity], Ports] = field(default_factory=dict)

    def limits_on(self, subject: Identity, *, egress: bool) -> Ports:
        """Return the peer's limits on its flows with a subject."""
        tables = self.directions[egress]
        if (key := (egress, tables.table_of(subject))) not in self._ports:
            by_cell = tables.limits_by_cell(key[1])
            found = tuple((*cell, int(limits)) for cell, limits in by_cell.items())
            self._ports[key] = found if any(by_cell.values()) else _NO_LIMITS
        return self._ports[key]


class LaggingPeerFinder:
    """Handles the requests of ``policy.known`` that have ``grants``.

    Args:
        on_lag: Called when a request finds lagging nodes, whose acknowledgement may be lost.
    """

    def __init__(self, informer: PolicyInformer, on_lag: Callable[[], None]) -> None:
        self._informer, self._on_lag = informer, on_lag
        self._lag: _Lag | None = None
        self._finding = asyncio.Lock()
        self._policies: dict[Identity, _PeerPolicy] = {}

    async def find_nodes(self) -> tuple[Revision, tuple[NodeName, ...]]:
        """Return the newest revision, and the nodes that may lack a withdrawal up to it."""
        lag = await self._find_lag()
        return lag.revision, lag.nodes

    async def find(self, request: WaitKnown) -> LaggingPeers:
        """Return the limits that lagging peers' policies put on the flows of some subjects.

        Raises:
            Unavailable: This replica did not reach the requested revision in time.
        """
        informer = self._informer
        await informer.reach_in_time(request.revision)
        lag = await self._find_lag()
        asked = [
            (each, lag.peers if each.peers is None else lag.peers.intersection(each.peers)) for each in request.grants
        ]
        if lag.nodes:  # while any node seems to lag, later changes need caution too
            self._on_lag()
        if not (pairs := sum(len(peers) for _, peers in asked)):
            return LaggingPeers(lag.revision)
        nodes = lag.nodes[:MAX_NAMED_NODES]
        if (
            pairs > MAX_PAIRS
            or len(peers := sorted(set[Identity]().union(*(some for _, some in asked)))) > request.max_peers
        ):
            return LaggingPeers(lag.revision, nodes=nodes, are_too_many=True)
        policies = await self._read_policies(peers)
        since = informer.ledger.newest
        describe = partial(_describe, asked, policies)
        if pairs <= FEW_PAIRS:
            return LaggingPeers(lag.revision, since, describe(), nodes)
        limits, seconds = (
            await informer.turns.run_unlocked(describe),
            len(informer.nodes.nodes) / LARGE_RESPONSES_PER_SECOND,
        )
        return LaggingPeers(lag.revision, since, limits, nodes, retry_seconds=seconds)

    async def _find_lag(self) -> _Lag:
        """Find the lagging nodes. Many agents ask at once, so this takes a tenth of the time."""
        ledger, now = self._informer.ledger, asyncio.get_running_loop().time
        async with self._finding:
            if self._lag is None or self._lag.revision != ledger.newest or self._lag.expires <= now():
                began, revision = now(), ledger.newest
                nodes, peers = await run_sliced(ledger.find_lagging_subjects(revision), is_short=True)
                self._lag = _Lag(revision, tuple(sorted(nodes)), frozenset(peers), now() + 9 * (now() - began))
                self._policies = {each: policy for each, policy in self._policies.items() if each in peers}
            return self._lag

    async def _read_policies(self, peers: Sequence[Identity]) -> dict[Identity, _PeerPolicy]:
        found = {each: self._policies[each] for each in peers if each in self._policies}
        outdated = [each for each in peers if each not in found or found[each].version != self._version_of(each)]
        for first in range(0, len(outdated), PEERS_PER_TURN):
            found |= await self._informer.turns.run(partial(self._read, outdated[first : first + PEERS_PER_TURN]))
        self._policies |= found
        return found

    def _version_of(self, peer: Identity) -> object:
        changelog = self._informer.resolved.changelog
        return changelog.version(str(peer)), changelog.version(str(SHARED_RULES))

    def _read(self, peers: Iterable[Identity]) -> dict[Identity, _PeerPolicy]:
        found = {}
        for peer in peers:
            try:
                entries = self._informer.resolver.rows.combined(peer)
            except KeyError:  # without an identity, it has no permissions
                entries = {}
            directions = {egress: PeerTables(entries, egress=egress) for egress in (False, True)}
            found[peer] = _PeerPolicy(self._version_of(peer), directions)
        return found


def _describe(
    asked: Iterable[tuple[Grants, Iterable[Identity]]], policies: Mapping[Identity, _PeerPolicy]
) -> tuple[PeerLimits, ...]:
    """Return the limits. Peers, and then subjects, with the same limits share an element."""
    subjects: dict[tuple[bool, tuple[Identity, ...], Ports], list[Identity]] = {}
    for grants, peers in asked:
        by_ports: dict[Ports, list[Identity]] = {}
        for peer in sorted(peers):
            by_ports.setdefault(policies[peer].limits_on(grants.subject, egress=not grants.egress), []).append(peer)
        by_ports.pop(_NO_LIMITS, None)
        for ports, some in by_ports.items():
            subjects.setdefault((grants.egress, tuple(some), ports), []).append(grants.subject)
    return tuple(PeerLimits(tuple(some), *key) for key, some in subjects.items())
