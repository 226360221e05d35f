"""Orders the writes to the BPF policy maps so that no packet gets a wrong verdict during an update.
No I/O.

:func:`plan` takes the kernel's current state and returns instructions, which
``services.agent.core.policy.reconciler`` executes. See bpf/maps/policy.h for the layout and the
lookup. An identity's policy is updated in one of two ways:

- In place (*churn*), if its rules only gain or lose peer identities and no deny or audit entry can
  interfere. New allow entries are added before old ones are removed, so every packet gets its old
  or its new verdict. An addition cannot deny an allowed flow. The policy's revision, which makes
  existing flows be re-evaluated, therefore increases only for a removal or for an entry that
  overrides a rule for all pods.
- By double buffering (*switch*), for all other changes. The complete new policy is written beside
  the active one, and then activated atomically. One write to cilia_policy_epoch activates the
  policies of several identities together.

A list of peer identities that several policies share is always updated in place, because each
peer's verdict depends on only one entry of the list.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cilia.contracts.ids import Identity
from cilia.contracts.shared_sets import SHARED_SET, is_shared_set
from cilia.contracts.tables import BY_NAME, EVERY_POD, FIRST_PEER_SET, REMOTE_POD, PolicyEntry, PolicyKey
from services.agent.base.errors import PolicyDoesNotFit
from services.agent.core.policy.instructions import (
    AwaitGracePeriod,
    ClearNextVersion,
    DeleteEntries,
    Entries,
    Instruction,
    PutEntries,
    RealisedPolicy,
    StoreNextVersion,
    StorePolicyEpoch,
    StoreVersion,
    Version,
    all_pods_directions,
    no_wildcard_directions,
    proxied_directions,
    remote_pods_directions,
    shapes_of,
)

CHURN_LIMIT: Final = 256
"""More changed entries than this are written as a whole new set."""
_SPECIAL_PEERS: Final = frozenset({0, EVERY_POD, BY_NAME})


class SlotChange(Struct, frozen=True):
    """A slot with its current policy and its desired entries."""

    slot: int
    identity: Identity
    realised: RealisedPolicy
    desired: Entries
    is_stale: bool = False
    """The slot's flows must be evaluated again, even if its entries stay the same."""


class Plan(Struct, frozen=True):
    """The instructions that update some slots.

    Attributes:
        visible: Instructions that activate the new policy.
        cleanup: Instructions that remove obsolete entries. The same slots must not be planned again
            until these have run.
        after: The resulting policy of each slot.
        policy_epoch: The resulting value of cilia_policy_epoch.
        refused: Identities whose policy does not fit. They keep their previous policy.
    """

    visible: tuple[Instruction, ...]
    cleanup: tuple[Instruction, ...]
    after: Mapping[int, RealisedPolicy]
    policy_epoch: int
    refused: tuple[PolicyDoesNotFit, ...] = ()


def inherit_entries(entries: Entries, heirs: Mapping[Identity, Identity]) -> dict[PolicyKey, PolicyEntry]:
    """Return copies of entries for new identities that ``entries`` does not mention yet.

    Args:
        heirs: New identity -> the identity whose verdicts it inherits.
    """
    known = {key.identity for key in entries}
    of: dict[Identity, list[Identity]] = {}
    for heir, parent in heirs.items():
        if heir not in known:
            of.setdefault(parent, []).append(heir)
    return {replace(key, identity=heir): entry for key, entry in entries.items() for heir in of.get(key.identity, ())}


def can_update_in_place(old: Entries, new: Entries) -> bool:
    """Return True if ``old`` can be changed into ``new`` in place.

    Each changed entry must be a plain allow for an identity that is added to or removed from the
    slot entirely, and no wildcard-peer entry may deny or audit. Any subset of that identity's
    entries can then only add an allow. A member of a peer set is checked by the entries of that
    set.

    If there are entries for all pods of the local or a remote cluster, a single write must replace
    them with a peer's own. The peer's set must then exist both before and after the change.
    """
    removed, changed = dict(old), []
    for key, entry in new.items():
        if (known := removed.pop(key, None)) is None:
            changed.append(key)
        elif known != entry:
            return False
    changed += removed
    peers = {key.identity for key in changed}
    if len(changed) > CHURN_LIMIT or peers & {0, EVERY_POD, SHARED_SET}:
        return False
    before = {key.identity for key in old} & peers
    after = {key.identity for key in new} & peers
    if before & after or any(key.is_about_names or key.is_proxied for key in changed):
        return False
    every_pod = all_pods_directions(old) | remote_pods_directions(old) | remote_pods_directions(new)
    if any(key.identity >= FIRST_PEER_SET and every_pod >> key.egress & 1 for key in changed):
        return False
    sets = {entry.peer_set for entry in (old.get(key) or new[key] for key in changed)} - {0} | peers | {0}
    return not any(
        key.identity in sets and (entry.deny or entry.audit) for state in (old, new) for key, entry in state.items()
    )


def plan(changes: Sequence[SlotChange], *, policy_epoch: int, free: int, reserve: int = 0) -> Plan:
    """Plan the instructions that change the kernel's policies into the desired ones.

    Args:
        changes: At most one for each slot.
        policy_epoch: The current value of cilia_policy_epoch.
        free: Number of free entries in cilia_policy.
        reserve: Free entries that additional pods of remote clusters may not use. Otherwise another
            cluster could fill the map and block every change, including the removal of its pods.
    """
    visible: list[Instruction] = []
    cleanup: list[Instruction] = []
    after: dict[int, RealisedPolicy] = {}
    refused: list[PolicyDoesNotFit] = []
    switching: list[SlotChange] = []
    for change in changes:
        realised = change.realised
        if realised.version.revision and realised.entries == change.desired and not change.is_stale:
            if realised.leftover:
                cleanup += _remove_leftovers(change)
                after[change.slot] = RealisedPolicy(realised.version, realised.entries)
            continue
        is_set = is_shared_set(change.identity)
        may_churn = bool(realised.version.shapes) and not change.is_stale
        churn = is_set or (may_churn and can_update_in_place(realised.entries, change.desired))
        added = len(change.desired.keys() - realised.entries.keys()) if churn else len(change.desired)
        if added > free:
            refused.append(PolicyDoesNotFit(change.identity, added, free))
            continue
        growth = len(change.desired) - len(realised.entries)
        if growth > max(0, free - reserve) and _remote_pods(change.desired) > _remote_pods(realised.entries):
            refused.append(PolicyDoesNotFit(change.identity, growth, max(0, free - reserve)))
            continue
        free -= added
        if churn:
            steps, after[change.slot] = _update_shared_set(change) if is_set else _update_in_place(change)
            visible += steps
            cleanup += _remove_leftovers(change)
        elif realised.version.shapes:
            switching.append(change)
        else:
            steps, after[change.slot] = _program_new_slot(change)
            visible += steps
    if switching:
        together = _switch_together if len(switching) > 1 else _switch_one
        policy_epoch = together(switching, policy_epoch, visible, cleanup, after)
    return Plan(tuple(visible), tuple(cleanup), after, policy_epoch, tuple(refused))


def _remote_pods(entries: Entries) -> int:
    return sum(1 for entry in entries.values() if entry.peer_set and entry.precedence == REMOTE_POD)


def plan_release(slot: int, realised: RealisedPolicy) -> Plan:
    """Plan to empty a slot. Its revision is incremented to invalidate the verdicts of its flows."""
    empty = Version(realised.version.revision + 1, realised.version.set, 0)
    removes = _removes(slot, realised.version.set, realised.entries.keys()) + _removes(
        slot, empty.set ^ 1, realised.leftover
    )
    return Plan((StoreVersion(slot, empty),), (AwaitGracePeriod(), *removes), {slot: RealisedPolicy(empty, {})}, 0)


def plan_withdrawal(change: SlotChange) -> Plan:
    """Plan to edit the active entries of a slot whose new policy does not fit.

    The desired entries must allow a subset, so that every state in between does too.
    """
    slot, old, active = change.slot, change.realised.entries, change.realised.version.set
    changed = {key: entry for key, entry in change.desired.items() if old.get(key) != entry}
    version = replace(_next_version(change), set=active)
    replaced = frozenset(key for key in old.keys() - change.desired.keys() if old[key].deny)
    steps = [
        *_removes(slot, active, old.keys() - change.desired.keys() - replaced),
        PutEntries(slot, active, changed),
        StoreVersion(slot, version),
        *_removes(slot, active, replaced),
    ]
    return Plan(tuple(steps), (), {slot: RealisedPolicy(version, change.desired, change.realised.leftover)}, 0)


def _update_in_place(change: SlotChange) -> tuple[list[Instruction], RealisedPolicy]:
    slot, realised = change.slot, change.realised
    version = realised.version
    added = {key: entry for key, entry in change.desired.items() if key not in realised.entries}
    removed = frozenset(realised.entries.keys() - change.desired.keys())
    steps: list[Instruction] = []
    if added:
        steps.append(PutEntries(slot, version.set, added))
        shapes, named_only = version.shapes | shapes_of(added), version.named_only & no_wildcard_directions(added)
        if (shapes, named_only) != (version.shapes, version.named_only):
            version = replace(version, shapes=shapes, named_only=named_only)
            steps.append(StoreVersion(slot, version))
    if removed:
        steps.append(DeleteEntries(slot, version.set, removed))
    every_pod = version.every_pod | remote_pods_directions(realised.entries)
    # A new member's flows may now be under a DNS or HTTP rule.
    revisited = every_pod | version.has_names << 1 | version.proxied
    if removed or any(revisited >> key.egress & 1 for key in added):
        version = replace(version, revision=version.revision + 1)
        steps.append(StoreVersion(slot, version))
    return steps, RealisedPolicy(version, change.desired)


def _update_shared_set(change: SlotChange) -> tuple[list[Instruction], RealisedPolicy]:
    slot, old, version = change.slot, change.realised.entries, change.realised.version
    version = Version(version.revision + 1, version.set, shapes=1)
    steps = _removes(slot, version.set, old.keys() - change.desired.keys())
    if changed := {key: entry for key, entry in change.desired.items() if old.get(key) != entry}:
        steps.append(PutEntries(slot, version.set, changed))
    return [*steps, StoreVersion(slot, version)], RealisedPolicy(version, change.desired)


def _remove_leftovers(change: SlotChange) -> list[Instruction]:
    """Remove what an agent left in the other set when it died between a switch and its cleanup."""
    removes = _removes(change.slot, change.realised.version.set ^ 1, change.realised.leftover)
    return [AwaitGracePeriod(), *removes] if removes else []


def _program_new_slot(change: SlotChange) -> tuple[list[Instruction], RealisedPolicy]:
    """Program a slot that has denied everything, so no program can be reading its entries."""
    version = _next_version(change)
    steps: list[Instruction] = [*_write_inactive_set(change, version), StoreVersion(change.slot, version)]
    return steps, RealisedPolicy(version, change.desired)


def _switch_one(
    changes: Sequence[SlotChange],
    policy_epoch: int,
    visible: list[Instruction],
    cleanup: list[Instruction],
    after: dict[int, RealisedPolicy],
) -> int:
    (change,) = changes
    version = _next_version(change)
    visible += [*_write_inactive_set(change, version), StoreVersion(change.slot, version)]
    cleanup += [AwaitGracePeriod(), *_removes(change.slot, change.realised.version.set, change.realised.entries.keys())]
    after[change.slot] = RealisedPolicy(version, change.desired)
    return policy_epoch


def _switch_together(
    changes: Sequence[SlotChange],
    policy_epoch: int,
    visible: list[Instruction],
    cleanup: list[Instruction],
    after: dict[int, RealisedPolicy],
) -> int:
    """Switch several slots atomically by incrementing the policy epoch.

    The second grace period ensures that a program that still reads ``next`` cannot see the value of
    a later plan.
    """
    policy_epoch += 1
    versions = {change.slot: _next_version(change) for change in changes}
    for change in changes:
        visible += _write_inactive_set(change, versions[change.slot])
        after[change.slot] = RealisedPolicy(versions[change.slot], change.desired)
    visible += [StoreNextVersion(slot, version, policy_epoch) for slot, version in versions.items()]
    visible.append(StorePolicyEpoch(policy_epoch))
    cleanup += [StoreVersion(slot, version) for slot, version in versions.items()]
    cleanup.append(AwaitGracePeriod())
    cleanup += [ClearNextVersion(slot) for slot in versions]
    for change in changes:
        cleanup += _removes(change.slot, change.realised.version.set, change.realised.entries.keys())
    cleanup.append(AwaitGracePeriod())
    return policy_epoch


def _next_version(change: SlotChange) -> Version:
    version = change.realised.version
    # Most keys are those of a set's members, which add nothing but the shape 0.
    keys = [key for key in change.desired if key.protocol or key.identity in _SPECIAL_PEERS]
    return Version(
        version.revision + 1,
        version.set ^ 1,
        shapes_of(keys) | (len(keys) < len(change.desired)),
        named_only=no_wildcard_directions(keys),
        every_pod=all_pods_directions(keys),
        has_names=any(key.is_about_names for key in keys),
        proxied=proxied_directions(keys),
    )


def _write_inactive_set(change: SlotChange, version: Version) -> list[Instruction]:
    stale = change.realised.leftover - change.desired.keys()
    put: list[Instruction] = [PutEntries(change.slot, version.set, change.desired)] if change.desired else []
    return [*_removes(change.slot, version.set, stale), *put]


def _removes(slot: int, entry_set: int, keys: Iterable[PolicyKey]) -> list[Instruction]:
    gone = frozenset(keys)
    return [DeleteEntries(slot, entry_set, gone)] if gone else []
