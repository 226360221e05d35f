"""Reads and writes the BPF policy maps with bpf(2).

The maps are pinned, so a restarted agent can recover their state with ``read_*``. Some updates must
wait for an RCU grace period, until no BPF program reads the old entries. That wait blocks, so the
caller runs it in a worker thread.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import groupby
from typing import cast

from msgspec.structs import replace

from cilia.abi import maps
from cilia.abi.enums import PolicyShape
from cilia.abi.offsets import PolicyKeyOffset, PolicySlotOffset
from cilia.abi.structs import PolicyEntry as EntryValue
from cilia.abi.structs import PolicyKey as EntryKey
from cilia.abi.structs import PolicyVersion
from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.datapath.change import ChangeCounter
from services.agent.core.policy.instructions import (
    ClearNextVersion,
    DeleteEntries,
    Instruction,
    PutEntries,
    RealisedPolicy,
    StoreIdentity,
    StoreNextVersion,
    StorePolicyEpoch,
    StoreVersion,
    Version,
    proxied_directions,
)

CURRENT, NEXT = PolicySlotOffset.CURRENT, PolicySlotOffset.NEXT
EPOCH, IDENTITY = PolicySlotOffset.EPOCH, PolicySlotOffset.IDENTITY
DIRECTION = PolicyKeyOffset.DIRECTION
"""Offset in a packed key of the first field after the slot and set."""
Sets = Mapping[tuple[int, int], Mapping[PolicyKey, PolicyEntry]]
"""Entries of cilia_policy by slot and set."""


@dataclass(frozen=True, slots=True)
class RestoredSlot:
    """The policy that a previous agent left in a slot.

    With identity 0 the slot is free, but its revision must be continued.
    """

    identity: Identity
    realised: RealisedPolicy


@dataclass(frozen=True, slots=True)
class PolicySlot:
    """Mirror of ``struct policy_slot``. ``next`` is valid only if ``policy_epoch`` is not 0."""

    current: Version
    next: Version
    policy_epoch: int
    identity: Identity


class PolicyMaps:
    """The maps cilia_policy_slots, cilia_policy_epoch and cilia_policy."""

    def __init__(self, objects: LoadedObject) -> None:
        self._entries, self._read_map = objects.map(maps.POLICY), objects.map(maps.POLICY)
        self._slot_words, self._policy_epoch = objects.array(maps.POLICY_SLOTS), objects.array(maps.POLICY_EPOCH)
        self.slots = objects.max_entries(maps.POLICY_SLOTS.name)
        self.capacity = self._entries.info.max_entries
        self._change = ChangeCounter(objects)
        self.writes = 0
        """Counter of the agent's own writes."""

    def close(self) -> None:
        """Close the maps."""
        self._entries.close()
        self._read_map.close()
        self._slot_words.close()
        self._policy_epoch.close()
        self._change.close()

    @property
    def policy_epoch(self) -> int:
        """Value of cilia_policy_epoch."""
        return self._policy_epoch.load_u32(0)

    def read(self) -> dict[int, RestoredSlot]:
        """Return the slots that a previous agent left, resolving any interrupted switch.

        If that agent died between a switch and its cleanup, ``next`` is active and becomes
        ``current``. If it died before the switch, ``next`` is discarded, because a later epoch
        would activate it. The caller must wait for an RCU grace period before it changes anything.
        """
        sets = self.read_sets()
        slots = {}
        used = {*self._slot_words.nonzero_indexes(), *(slot for slot, _ in sets)}
        for slot in sorted(used - {0}):  # slot 0 is never assigned
            identity = self._slot_words.load_u32(slot, IDENTITY)
            version = self._finish_switch(slot)
            entries = sets.get((slot, version.set), {})
            flagged = replace(
                version, has_names=any(key.is_about_names for key in entries), proxied=proxied_directions(entries)
            )
            if version.shapes and flagged != version:  # the maps of format version 2 lack the bits
                version = flagged
                self.execute([StoreVersion(slot, version)])
            leftover = frozenset(sets.get((slot, version.set ^ 1), {}))
            if identity or version.revision or entries or leftover:
                slots[slot] = RestoredSlot(Identity(identity), RealisedPolicy(version, entries, leftover))
        return slots

    def read_sets(self) -> Sets:
        """Return all entries. May run outside the writer's thread, but in one thread at a time."""
        sets: dict[tuple[int, int], dict[PolicyKey, PolicyEntry]] = {}
        for key, value in self._read_map.items():
            sets.setdefault((key.slot, key.set), {})[_key_of(key)] = _entry_of(value)
        return sets

    def read_digest(self) -> int:
        """Return the digest of all entries; in the thread of :meth:`read_sets`."""
        return self._read_map.digest()

    def digest_of(self, slot: int, policy: RealisedPolicy) -> int:
        """Return the digest that the enforced entries of a slot should have."""
        keys = _packed_keys(slot, policy.version.set, policy.entries)
        return self._read_map.digest_packed(b"".join(keys), b"".join(map(_packed_value, policy.entries.values())))

    def read_slot(self, slot: int) -> PolicySlot:
        """Return a slot as it is in the kernel."""
        policy_epoch, identity = self._slot_words.load_u32(slot, EPOCH), self._slot_words.load_u32(slot, IDENTITY)
        current, following = (_unpack_version(self._slot_words.load_u64(slot, offset)) for offset in (CURRENT, NEXT))
        return PolicySlot(current, following, policy_epoch, Identity(identity))

    def _finish_switch(self, slot: int) -> Version:
        word = self._slot_words.load_u64(slot, CURRENT)
        policy_epoch = self._slot_words.load_u32(slot, EPOCH)
        if policy_epoch:
            if self.policy_epoch >= policy_epoch:
                word = self._slot_words.load_u64(slot, NEXT)
                self._slot_words.store_u64(slot, word, CURRENT)
            self._slot_words.store_u32(slot, 0, EPOCH)
        return _unpack_version(word)

    def store_identity(self, slot: int, identity: Identity) -> None:
        """Store the identity that owns a slot."""
        self._slot_words.store_u32(slot, identity, IDENTITY)

    def execute(self, instructions: Sequence[Instruction]) -> None:
        """Execute instructions in order. They must not include AwaitGracePeriod.

        An empty sequence invalidates no cached verdict.

        Raises:
            MapFull: The map had less free space than the plan assumed.
        """
        if not instructions:
            return
        self.writes += 1
        with self._change.under_way():
            for kind, some in groupby(instructions, type):
                if kind is PutEntries:
                    self._put(cast(Iterable[PutEntries], some))
                elif kind is DeleteEntries:
                    self._remove(cast(Iterable[DeleteEntries], some))
                else:
                    for instruction in some:
                        self._store(instruction)

    def _put(self, puts: Iterable[PutEntries]) -> None:
        keys, values = list[bytes](), list[bytes]()
        for put in puts:
            keys += _packed_keys(put.slot, put.set, put.entries)
            values += map(_packed_value, put.entries.values())
        self._entries.update_packed(b"".join(keys), b"".join(values), len(keys))

    def _remove(self, removes: Iterable[DeleteEntries]) -> None:
        keys = [key for remove in removes for key in _packed_keys(remove.slot, remove.set, remove.keys)]
        self._entries.delete_packed(b"".join(keys))

    def _store(self, instruction: Instruction) -> None:
        match instruction:
            case StoreVersion(slot, version):
                self._slot_words.store_u64(slot, _pack_version(version), CURRENT)
            case StoreNextVersion(slot, version, policy_epoch):
                self._slot_words.store_u64(slot, _pack_version(version), NEXT)
                self._slot_words.store_u32(slot, policy_epoch, EPOCH)
            case StorePolicyEpoch(policy_epoch):
                self._policy_epoch.store_u32(0, policy_epoch)
            case ClearNextVersion(slot):
                self._slot_words.store_u32(slot, 0, EPOCH)
            case StoreIdentity(slot, identity):
                self.store_identity(slot, identity)
            case _:
                raise ValueError(
                    f"the policy map operation {instruction} would block the event loop; run it in a worker thread"
                )

    def read_entries(self, slot: int) -> dict[PolicyKey, PolicyEntry]:
        """Read the enforced entries of one slot from the kernel."""
        policy_epoch = self._slot_words.load_u32(slot, EPOCH)
        word = self._slot_words.load_u64(slot, NEXT if policy_epoch and self.policy_epoch >= policy_epoch else CURRENT)
        active_set = PolicyVersion.unpack(word.to_bytes(8, "little")).set
        return {
            _key_of(key): _entry_of(value)
            for key, value in self._entries.items()
            if key.slot == slot and key.set == active_set
        }


def _pack_version(version: Version) -> int:
    word = PolicyVersion(
        revision=version.revision,
        set=version.set,
        audit=int(version.audit),
        named_only=version.named_only,
        every_pod=version.every_pod,
        shapes=version.shapes,
        has_names=int(version.has_names),
        proxied=version.proxied,
    )
    return int.from_bytes(word.pack(), "little")


def _unpack_version(word: int) -> Version:
    found = PolicyVersion.unpack(word.to_bytes(8, "little"))
    return Version(
        found.revision,
        found.set,
        found.shapes,
        bool(found.audit),
        found.named_only,
        found.every_pod,
        bool(found.has_names),
        found.proxied,
    )


def _packed_keys(slot: int, entry_set: int, keys: Iterable[PolicyKey]) -> list[bytes]:
    slot_and_set = EntryKey(slot, entry_set, 0, 0, 0, 0, 0).pack()[:DIRECTION]
    return [slot_and_set + _packed_from_direction(key) for key in keys]


@lru_cache(1 << 14)
def _packed_from_direction(key: PolicyKey) -> bytes:
    shape = PolicyShape.PROTOCOL + key.port_bits if key.protocol else PolicyShape.ANY
    return EntryKey(0, 0, int(key.egress), key.identity, key.port, key.protocol, shape).pack()[DIRECTION:]


def _key_of(key: EntryKey) -> PolicyKey:
    return PolicyKey(
        bool(key.direction), Identity(key.identity), key.protocol, key.port, max(0, key.shape - PolicyShape.PROTOCOL)
    )


@lru_cache(1 << 14)
def _packed_value(entry: PolicyEntry) -> bytes:
    cookie = entry.peer_set or entry.cookie
    return EntryValue(entry.precedence, cookie, int(entry.deny), int(entry.audit), int(entry.peer_set > 0)).pack()


def _entry_of(value: EntryValue) -> PolicyEntry:
    cookie, peer_set = (0, value.cookie) if value.is_member else (value.cookie, 0)
    return PolicyEntry(bool(value.deny), value.precedence, cookie, bool(value.audit), peer_set)
