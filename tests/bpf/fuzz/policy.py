"""Reference policy lookup for the fuzzer: a linear search through all policy map entries."""

from collections.abc import Mapping
from typing import NamedTuple

from cilia.abi.enums import DropReason, Identity, PeerSet, PolicyPrecedence
from cilia.abi.structs import PolicyEntry, PolicyKey

Entries = Mapping[PolicyKey, PolicyEntry]


class Version(NamedTuple):
    """A version of a slot's policy; revision 0: none is in force."""

    revision: int
    entry_set: int
    audit: bool
    shapes: int
    named_only: int
    """Bit by direction: there are no entries for any peer; it saves lookups, and changes no
    verdict.
    """
    every_pod: int = 0
    """Bit by direction: pods without an entry for everything have those of every pod."""


class Query(NamedTuple):
    """A question to the policy of a slot about a peer."""

    slot: int
    identity: int
    direction: int
    protocol: int
    port: int
    unknown_pod: int = Identity.POD
    """Identity of the unknown pods of the peer's cluster, if it is a pod."""


def consult(entries: Entries, version: Version, query: Query) -> tuple[int, int, bool]:
    """Return the reason to drop or 0, the cookie of what decided, and whether it is audited."""
    entry = choose(entries, version, query)
    reason = DropReason.POLICY_DENIED if entry is None else DropReason.DENIED_BY_RULE if entry.deny else 0
    audited = bool(reason) and (version.audit or (entry is not None and bool(entry.audit)))
    return 0 if audited else reason, entry.cookie if entry else 0, audited


def is_pod(identity: int) -> bool:
    return identity == Identity.POD or Identity.ALLOCATED <= identity < 1 << 24


def choose(entries: Entries, version: Version, query: Query) -> PolicyEntry | None:
    """Return the longest match of the peer or of any: by precedence, by length, then the peer's."""
    slot, identity, direction, protocol, port, unknown_pod = query
    best: dict[bool, tuple[int, PolicyEntry]] = {}
    member = entries.get(PolicyKey(slot, version.entry_set, direction, identity, 0, 0, 0))
    if not version.shapes & 1:
        member = None
    if member and member.is_member:
        identity = member.cookie
    elif not member and is_pod(identity) and unknown_pod != Identity.POD:
        shared = entries.get(PolicyKey(slot, version.entry_set, direction, unknown_pod, 0, 0, 0))
        if shared and shared.is_member and version.shapes & 1:
            identity = shared.cookie
    elif not member and version.every_pod >> direction & 1 and is_pod(identity):
        identity = PeerSet.EVERY_POD
    for key, entry in entries.items():
        fits = (key.slot, key.set, key.direction) == (slot, version.entry_set, direction)
        if not fits or key.identity not in (0, identity) or not version.shapes >> key.shape & 1:
            continue
        free = 17 - key.shape
        if key.shape and (key.protocol != protocol or key.port != port >> free << free):
            continue
        own = key.identity != 0
        if own not in best or best[own][0] < key.shape:
            best[own] = key.shape, entry
    if len(best) < 2:
        return next((entry for _, entry in best.values()), None)
    if best[True][1].precedence == PolicyPrecedence.DENY:
        return best[True][1]
    return max(best.items(), key=lambda item: (item[1][1].precedence, item[1][0], item[0]))[1][1]
