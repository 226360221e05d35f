"""Keeps the verdicts on the pods of the nodes that were absent when etcd was rebuilt.

The control plane does not know those pods, so this node keeps its ipcache entries for them. The
entries cover only the identities that the enforced policies select. A local pod is therefore held
back from the absent nodes if it is new, or before its policy needs to know further pods.
"""

import logging
from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Final

from msgspec.structs import replace

from cilia.contracts.identities import PREFIX_SCOPE, Reserved
from cilia.contracts.ids import REVISIONS, EndpointId, Identity, NodeName, Revision, history_of
from cilia.contracts.shared_sets import SHARED_SET
from cilia.contracts.tables import EVERY_POD, FIRST_PEER_SET, ONE_SHARD, Node, PolicyEntry, PolicyKey
from cilia.kernel.datapath.errors import MapFull
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.subsystem import Subsystem
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.ipcache.subsystem import IpcacheSubsystem
from services.agent.core.node.feed import blocks_of
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.policy.plan import SlotChange
from services.agent.core.policy.reconciler import PolicyReconciler

log = logging.getLogger(__name__)

Entries = Mapping[PolicyKey, PolicyEntry]
_ANY_POD: Final = frozenset({0, Reserved.POD, EVERY_POD, SHARED_SET})


class AbsentNodeSubsystem(Subsystem):
    """Follows the absent nodes."""

    def __init__(
        self, node: NodeSubsystem, ipcache: IpcacheSubsystem, policy: PolicyReconciler, endpoints: EndpointSubsystem
    ) -> None:
        self._own, self._tables = node.registration.node, node.tables
        self._ipcache, self._holds, self._table = ipcache, endpoints.holds, endpoints.table
        self._returned: dict[NodeName, Revision] = {}
        """Nodes that have published their pods, with a revision that includes those pods."""
        self._has_returned = Wakeup()
        node.nodes_changed.subscribe(self._feed_nodes)
        policy.before_history.subscribe(self._wait_until_present)
        policy.before_activation.subscribe(self._hold_changed)
        self._holds.before_adoption.subscribe(self._wait_for_addresses)

    def loops(self) -> dict[str, Loop]:
        """Return the loop that releases the nodes."""
        return {"absent nodes": self._release_returned}

    async def _release_returned(self) -> None:
        """Release each returned node once the kernel has its pods' addresses, until cancelled."""
        while True:
            await self._has_returned.wait()
            await self._ipcache.catch_up(revision := self._revision)
            self._release([name for name, since in self._returned.items() if since <= revision])

    @property
    def _revision(self) -> Revision:
        return Revision(self._tables.nodes.sequence(ONE_SHARD))

    async def _wait_until_present(self, history: int) -> None:
        """Delay the policy of a history until it includes this node's pods.

        Before that, their identities may be unknown or have other labels.
        """
        if not history:
            return
        nodes, resolved = self._tables.nodes, self._tables.resolved
        await nodes.wait_sequence(ONE_SHARD, history * REVISIONS)
        await nodes.wait_until(lambda: (row := nodes.rows(ONE_SHARD).get(self._own)) is not None and not row.is_absent)
        revision = self._revision
        await resolved.wait_until(lambda: all(resolved.sequence(each) >= revision for each in resolved.shards))
        await self._ipcache.peers.wait_revision(revision)

    async def _wait_for_addresses(self) -> None:
        """Keep the previous agent's holds, which may be for a node that has returned since."""
        if history_of(revision := self._revision):
            await self._ipcache.catch_up(revision)

    def _feed_nodes(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        known, ipcache = self._holds.absent, self._ipcache.reconciler
        self._release(known.intersection(removes))
        rows = [row for name, row in upserts.items() if name != self._own and (row.is_absent or name in known)]
        if not rows:
            return
        for row in rows:
            known.add(row.name)
            self._returned.pop(row.name, None)
            if not row.is_absent:
                self._returned[row.name] = self._revision
                self._has_returned.set()
        ipcache.keep_pods(rows)
        if unfamiliar := {row.name for row in rows if not all(map(ipcache.is_open, blocks_of(row)))}:
            self._hold({each.identity for each in self._table.entries.values()}, unfamiliar)

    def _release(self, nodes: Iterable[NodeName]) -> None:
        for name in nodes:
            self._returned.pop(name, None)
            self._ipcache.reconciler.release_pods(name)
            self._holds.absent.discard(name)

    def _hold_changed(self, changes: Sequence[SlotChange]) -> None:
        if self._holds.absent:
            kept = {pod.identity for pods in self._ipcache.desired.kept.by_node.values() for pod in pods.values()}
            changed = (each for each in changes if needs_hold(each.realised.entries, each.desired, kept))
            self._hold({each.identity for each in changed}, self._holds.absent)

    def _hold(self, identities: set[int], nodes: set[NodeName]) -> None:
        try:
            for endpoint in {each.id for each in self._table.entries.values() if each.identity in identities}:
                self._holds.extend(EndpointId(endpoint), nodes, self._revision)
        except MapFull as error:
            log.error("failed to hold back pods from the absent nodes, closing those nodes' blocks: %s", error)
            self._ipcache.reconciler.close_nodes(nodes)


def needs_hold(before: Entries, after: Entries, kept: Set[int]) -> bool:
    """Return True if a new policy could allow an absent node's pod more than its identity may do.

    Args:
        kept: The identities in the kept entries. If one enters the policy, etcd may have lost it
            and have given its number to other labels.
    """
    peers_before, peers = (
        {(key.egress, key.identity) for key in each if key.identity in kept} for each in (before, after)
    )
    return not (peers <= peers_before and _exceptions(after) == _exceptions(before))


def _exceptions(entries: Entries) -> dict[PolicyKey, PolicyEntry]:
    """Return the entries that apply to unknown pods, and those that make exceptions from them.

    Egress that denies unknown pods has none. A plain allow for a peer is no exception either,
    because an unknown pod can only miss it. All ingress entries count, because a tunnelled packet
    carries its sender's identity, whose number a rebuilt etcd may have given to other labels.
    """
    for_all = {key: entry for key, entry in entries.items() if key.identity in _ANY_POD}
    directions = {key.egress for key, entry in for_all.items() if not entry.deny or entry.audit or entry.cookie}
    restricted = {key.identity for key, entry in entries.items() if entry.deny or entry.layer7 or entry.names}
    restricted.discard(Identity(0))  # as a peer set, it means none
    return {
        key: replace(entry, precedence=0) if key.identity == SHARED_SET else entry
        for key, entry in entries.items()
        if (not key.egress or key.egress in directions)
        and not PREFIX_SCOPE <= key.identity < FIRST_PEER_SET
        and (not key.egress or key in for_all or key.identity in restricted or entry.peer_set in restricted)
    }
