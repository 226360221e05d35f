"""Data types for operations on the BPF policy maps, and for the resulting state of one identity's
policy.

:mod:`services.agent.core.policy.plan` produces the operations, and
:mod:`services.agent.core.policy.maps` executes them. bpf/maps/policy.h describes the layout.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from msgspec import Struct

from cilia.contracts.ids import Identity
from cilia.contracts.tables import EVERY_POD, PROXY_PROTOCOL, UNKNOWN_PODS, PolicyEntry, PolicyKey

Entries = Mapping[PolicyKey, PolicyEntry]
"""Entries of one set by key."""


class Version(Struct, frozen=True):
    """Mirror of ``struct policy_version``: the active entry set of a slot, and its revision."""

    revision: int = 0
    set: int = 0
    shapes: int = 0
    """Bit set of the key shapes in use (:func:`shape_of`). 0 denies everything without a lookup."""
    audit: bool = False
    """Mode that lets denials through; unused, since resolved policy marks the entries."""
    named_only: int = 0
    """Bit 0 for ingress, 1 for egress: there is no wildcard-peer entry, so skip that lookup."""
    every_pod: int = 0
    """Bit 0 for ingress, 1 for egress: pods without entries have those of EVERY_POD."""
    has_names: bool = False
    """Some entries are rules on DNS names."""
    proxied: int = 0
    """Bit 0 for ingress, 1 for egress: some entries are HTTP or TLS rules."""


class RealisedPolicy(Struct, frozen=True):
    """The policy that the kernel holds for one slot.

    Attributes:
        version: The active version.
        entries: The entries of the active set.
        leftover: Keys that remain in the inactive set.
    """

    version: Version
    entries: Entries
    leftover: frozenset[PolicyKey] = frozenset()


UNREALISED: Final = RealisedPolicy(Version(), {})


class PutEntries(Struct, frozen=True):
    """Write entries of one set."""

    slot: int
    set: int
    entries: Entries


class DeleteEntries(Struct, frozen=True):
    """Delete entries of one set."""

    slot: int
    set: int
    keys: frozenset[PolicyKey]


class StoreVersion(Struct, frozen=True):
    """Atomically store a slot's current version."""

    slot: int
    version: Version


class StoreNextVersion(Struct, frozen=True):
    """Store a slot's next version, and then the epoch at which it becomes active."""

    slot: int
    version: Version
    policy_epoch: int


class StorePolicyEpoch(Struct, frozen=True):
    """Store cilia_policy_epoch, which activates all prepared versions atomically."""

    policy_epoch: int


class ClearNextVersion(Struct, frozen=True):
    """Clear a slot's epoch, so that the programs use its current version again."""

    slot: int


class AwaitGracePeriod(Struct, frozen=True):
    """Wait for an RCU grace period, after which no program still uses the old state."""


class StoreIdentity(Struct, frozen=True):
    """Store the identity that owns a slot."""

    slot: int
    identity: Identity


Instruction = (
    PutEntries
    | DeleteEntries
    | StoreVersion
    | StoreNextVersion
    | StorePolicyEpoch
    | ClearNextVersion
    | AwaitGracePeriod
    | StoreIdentity
)


def shape_of(key: PolicyKey) -> int:
    """Return the shape of a key: 0 for any protocol, 1 + n for n leading bits of the port."""
    return 1 + key.port_bits if key.protocol else 0


def shapes_of(keys: Iterable[PolicyKey]) -> int:
    """Return the bit set of the shapes in use."""
    bits = 0
    for key in keys:
        bits |= 1 << shape_of(key)
    return bits


def no_wildcard_directions(keys: Iterable[PolicyKey]) -> int:
    """Return the bit set of the directions that have no wildcard-peer entry."""
    return 0b11 & ~_directions_of(keys, 0)


def all_pods_directions(keys: Iterable[PolicyKey]) -> int:
    """Return the bit set of the directions with an entry for every pod."""
    return _directions_of(keys, EVERY_POD)


def proxied_directions(keys: Iterable[PolicyKey]) -> int:
    """Return the bit set of the directions with HTTP or TLS rules."""
    return sum({1 << key.egress for key in keys if key.protocol == PROXY_PROTOCOL})


def remote_pods_directions(entries: Entries) -> int:
    """Return the bit set of the directions with an entry for all pods of a remote cluster."""
    return sum(
        {1 << key.egress for key, entry in entries.items() if entry.peer_set and entry.precedence == UNKNOWN_PODS}
    )


def _directions_of(keys: Iterable[PolicyKey], peer: int) -> int:
    bits = 0
    for key in keys:
        if key.identity == peer:
            bits |= 1 << key.egress
    return bits


def name_rule_entries(policies: Iterable[RealisedPolicy]) -> Iterator[tuple[PolicyKey, PolicyEntry]]:
    """Yield the entries of some policies that may refer to an automaton."""
    for policy in policies:
        if policy.version.has_names or policy.version.proxied:
            yield from (each for each in policy.entries.items() if each[0].is_about_names or each[0].is_proxied)
