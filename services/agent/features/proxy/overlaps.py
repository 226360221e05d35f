"""Finds the HTTP and TLS entries whose connections a rule without such fields allows too. No I/O.

The data plane sends those connections to the *open* twin of the entry's listener. That twin has the
same TLS settings, header actions and access log, but forwards the requests that match no rule.
"""

from collections.abc import Mapping, Sequence
from enum import Flag, auto
from socket import IPPROTO_TCP

from msgspec.structs import replace

from cilia.abi.enums import PolicyPrecedence, TierBits
from cilia.contracts.ids import Identity
from cilia.contracts.shared_sets import SHARED_SET
from cilia.contracts.tables import BY_NAME, EVERY_POD, PolicyEntry, PolicyKey
from services.agent.features.proxy.listener_ids import shape_of

_NEVER_OPEN = (PolicyPrecedence.DENY, PolicyPrecedence.AUTH_FAILS, PolicyPrecedence.AUDITED_DEFAULT)


class ListenerVariants(Flag):
    """The listeners that the connections of an entry may need."""

    RESTRICTED = auto()
    OPEN = auto()


def find_listener_variants(entries: Mapping[PolicyKey, PolicyEntry]) -> dict[PolicyKey, ListenerVariants]:
    """Return the twins of each HTTP or TLS entry in a subject's policy; both if in doubt."""
    proxied = [key for key, entry in entries.items() if entry.layer7]
    by_peer: dict[int, list[PolicyKey]] = {}
    for key, entry in entries.items() if proxied else ():
        if key.protocol in (0, IPPROTO_TCP) and entry.cookie and key.identity != SHARED_SET:
            by_peer.setdefault(key.identity, []).append(key)
    tiered = {key.egress for key, entry in entries.items() if _is_tiered(entry)} if proxied else set()
    found = {}
    for key in proxied:
        if key.egress in tiered:  # a narrower entry may undo any broader entry
            found[key] = ListenerVariants.RESTRICTED | ListenerVariants.OPEN
            continue
        peers = {0: by_peer.keys(), EVERY_POD: (0, EVERY_POD)}.get(key.identity, (0, key.identity, BY_NAME))
        others = [(each, entries[each]) for peer in peers for each in by_peer.get(peer, ()) if _overlap(key, each)]
        found[key] = _variants_for_overlaps(key, others)
    return found


def hash_steering(entries: Mapping[PolicyKey, PolicyEntry]) -> int:
    """Hash the parts of a subject's policy that decide which peers reach which listener.

    A peer set counts by these parts, because its number also depends on its HTTP rules.
    """
    ports = {replace(key, identity=Identity(0)) for key, entry in entries.items() if entry.layer7}
    directions, by_peer = {key.egress for key in ports}, dict[tuple[bool, int], set[object]]()
    members = {key: entry for key, entry in entries.items() if entry.peer_set and key.egress in directions}
    for key, entry in entries.items():
        if key.egress not in directions or entry.peer_set:
            continue
        if (
            entry.layer7
            or key.is_domain_names
            or key.identity == SHARED_SET
            or any(_overlap(key, each) for each in ports)
        ):
            part = (entry.deny, entry.audit, frozenset(map(shape_of, entry.layer7.rules))) if entry.layer7 else entry
            by_peer.setdefault((key.egress, key.identity), set()).add((replace(key, identity=Identity(0)), part))
    numbers = {(key.egress, entry.peer_set) for key, entry in members.items()}
    sets = {each: frozenset(by_peer.pop(each, ())) for each in numbers}
    of_members = ((key, entry.precedence, sets[key.egress, entry.peer_set]) for key, entry in members.items())
    return hash((frozenset(of_members), frozenset((peer, frozenset(parts)) for peer, parts in by_peer.items())))


def _is_tiered(entry: PolicyEntry) -> bool:
    return entry.precedence & TierBits.MASK == TierBits.ENTRY


def _overlap(one: PolicyKey, other: PolicyKey) -> bool:
    return one.egress == other.egress and not (one.port ^ other.port) >> 16 - min(one.port_bits, other.port_bits)


def _variants_for_overlaps(key: PolicyKey, others: Sequence[tuple[PolicyKey, PolicyEntry]]) -> ListenerVariants:
    if all(entry.precedence in _NEVER_OPEN for _, entry in others):
        return ListenerVariants.RESTRICTED
    others = [each for each in others if each[1].precedence != PolicyPrecedence.AUDITED_DEFAULT]
    is_covered = any(each.identity in (0, key.identity) and each.port_bits <= key.port_bits for each, _ in others)
    # In audit mode, a denied connection goes to the restricted listener.
    return (
        ListenerVariants.OPEN
        if is_covered and not any(entry.deny for _, entry in others)
        else ListenerVariants.RESTRICTED | ListenerVariants.OPEN
    )
