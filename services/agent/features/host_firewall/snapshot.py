"""Turns a host version into a *snapshot*: a form that needs no control plane. No I/O.

A snapshot numbers its peers itself, and the programs find them in cilia_host_guards instead of the
ipcache. It therefore stays valid when the cluster renumbers its identities, and affects no pod's
policy. It names no single pod, so that it does not change as pods come and go.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import astuple, replace

from cilia.abi.enums import HostConstant
from cilia.contracts.host_policy import SOME_PODS
from cilia.contracts.identities import (
    NODE_SCOPE,
    PREFIX_SCOPE,
    Reserved,
    is_own_node,
    is_pod,
    is_remote_node,
    is_reserved,
)
from cilia.contracts.ids import Identity
from cilia.contracts.shared_sets import SHARED_SET
from cilia.contracts.tables import EVERY_POD, PolicyEntry, PolicyKey
from services.agent.base.address import Prefix, cidr_of
from services.agent.core.ipcache.location import Location
from services.agent.core.policy.instructions import Entries

SNAPSHOT_SUBJECT: Final = Identity(HostConstant.SNAPSHOT_SUBJECT.value)
_POD, _REMOTE_POD = Reserved.POD.value, HostConstant.SNAPSHOT_REMOTE_POD.value
_NO_PEER: Final = Identity(0)
_Rules = frozenset[tuple[PolicyKey, PolicyEntry]]
"""The entries that apply to one peer, without its identity."""


class Snapshot(Struct, frozen=True):
    """A version's entries, and the number that each CIDR has in them."""

    version: Identity
    entries: tuple[tuple[PolicyKey, PolicyEntry], ...]
    peers: dict[str, int]


def take_snapshot(version: Identity, entries: Entries, ipcache: Mapping[Prefix, Location]) -> Snapshot:
    """Return a version's snapshot. Pods get the rules for all pods, and the denials of any pod."""
    by_peer = _group_by_peer(entries)
    denials = dict(by_peer.pop(SOME_PODS, ()))
    allowed = (each for each in by_peer[_POD] if not any(_covers(denied, each[0]) for denied in denials))
    kept = {peer: rules for peer, rules in by_peer.items() if is_reserved(Identity(peer))}
    kept |= {_POD: frozenset([*allowed, *denials.items()]), _REMOTE_POD: frozenset(denials.items())}
    numbers, peers = dict[tuple[int, _Rules], int](), dict[str, int]()
    for prefix, (scope, rules) in _distinct_prefixes(ipcache, by_peer):
        peers[cidr_of(prefix)] = number = numbers.setdefault((scope, rules), scope + len(numbers) + 1)
        kept[number] = rules
    rows = ((replace(key, identity=peer), entry) for peer, rules in kept.items() for key, entry in rules)
    return Snapshot(version, _sort(rows), peers)


def _group_by_peer(entries: Entries) -> dict[int, _Rules]:
    """Return the rules of each peer. It follows policy_peer_id() in bpf/lib/lookup/policy.h."""
    own = defaultdict[tuple[int, bool], list[tuple[PolicyKey, PolicyEntry]]](list)
    for key, entry in entries.items():
        own[key.identity, key.egress].append((replace(key, identity=_NO_PEER), entry))

    def find(peer: int, *, egress: bool) -> list[tuple[PolicyKey, PolicyEntry]]:
        if entry := entries.get(PolicyKey(egress, Identity(peer), 0, 0, 0)):
            return own[entry.peer_set or peer, egress]
        return own[EVERY_POD if peer == _POD and own[EVERY_POD, egress] else peer, egress]

    peers = {_POD, *(peer for peer, _ in own)} - {EVERY_POD, SHARED_SET}
    return {peer: frozenset(find(peer, egress=False) + find(peer, egress=True)) for peer in peers}


def _distinct_prefixes(
    ipcache: Mapping[Prefix, Location], by_peer: Mapping[int, _Rules]
) -> Iterator[tuple[Prefix, tuple[int, _Rules]]]:
    """Yield the nodes and CIDRs whose scope or rules differ from those of the enclosing CIDR."""
    identities = ((prefix, Identity(each.identity or each.hidden_identity)) for prefix, each in ipcache.items())
    peers = {prefix: each for prefix, each in identities if each and not (is_pod(each) or is_own_node(each))}
    enclosing: list[tuple[Prefix, tuple[int, _Rules]]] = []
    for prefix, identity in sorted(peers.items()):
        while enclosing and not enclosing[-1][0].holds(prefix):
            enclosing.pop()
        treatment = NODE_SCOPE if is_remote_node(identity) else PREFIX_SCOPE, by_peer.get(identity, frozenset())
        if not enclosing or enclosing[-1][1] != treatment:
            enclosing.append((prefix, treatment))
            yield prefix, treatment


def _covers(outer: PolicyKey, inner: PolicyKey) -> bool:
    has_ports = outer.port_bits <= inner.port_bits and not (outer.port ^ inner.port) >> 16 - outer.port_bits
    return outer.egress == inner.egress and outer.protocol in (0, inner.protocol) and has_ports


def _sort(rows: Iterable[tuple[PolicyKey, PolicyEntry]]) -> tuple[tuple[PolicyKey, PolicyEntry], ...]:
    return tuple(sorted(rows, key=lambda row: (astuple(row[0]), row[1].precedence, row[1].cookie)))
