"""Joins a gateway's parts with their backends and secrets, which arrive separately. No I/O.

Changed parts are held until the node has what they use, so that a new route answers no 503. They
are held together, because one route may replace another. Backends and secrets are never held.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec

from cilia.contracts.gateways import GatewayPart
from cilia.envoy.gateway_link import EntryKey, EntryKind, needs_of, split_backends_name
from cilia.model.http.files import LogSettings
from cilia.runtime.concurrency.notify import Signal
from cilia.runtime.concurrency.time_slice import Steps

HOLD_SECONDS: Final = 3.0
"""Longest wait for a Service or a secret. A deleted Service keeps its backends for as long, because
the change of its routes may arrive later.
"""
_OPTIONS: Final = ""
_NO_BACKENDS: Final = msgspec.msgpack.encode(())


class NotKnown(Exception):
    """The node cannot tell an entry's value yet."""


class Feed:
    """The entries of one gateway.

    Args:
        look_up: Returns the value of backends or a secret, or None if there is no such Service port
            or secret. Raises NotKnown.

    Attributes:
        sequence: Sequence of the parts in ``entries``; 0 until they are complete.
        lacks_denials, absent_networks: See ``Update``. A change of them needs a full update.
        unknown: Entries without a current value, and since when.
        secrets: Names of the secrets that the parts use.
        deadline: Time at which :meth:`advance` must run again.
    """

    def __init__(self, look_up: Callable[[EntryKey], object], log: LogSettings) -> None:
        self.entries: dict[EntryKey, bytes] = {(EntryKind.LOG, ""): msgspec.msgpack.encode(log)}
        self.sequence = 0
        self.lacks_denials = False
        self.absent_networks: tuple[str, ...] = ()
        self.unknown: dict[EntryKey, float] = {}
        self.secrets: set[str] = set()
        self.deadline: float | None = None
        self.changed = Signal[Iterable[EntryKey]]()
        self._look_up = look_up
        self._parts: dict[str, GatewayPart] = {}
        self._held: dict[str, GatewayPart | None] = {}
        self._held_sequence = 0
        self._held_since: float | None = None
        self._users = Counter[EntryKey]()
        self._by_service: dict[str, set[EntryKey]] = {}
        self._stale: set[EntryKey] = set()

    @property
    def backends(self) -> set[str]:
        """The names of the backends that the parts use, including the held parts."""
        return {name for keys in self._by_service.values() for _, name in keys}

    @property
    def obstacle(self) -> str:
        """Why the replicas do not get the latest parts; empty if they do."""
        if not self._held_sequence:
            return "the agent has not received the routes and Services from the loadbalancer component"
        if not self.exists:
            return "the loadbalancer component does not know the gateway"
        return "the agent waits for the {} {}".format(*min(self.unknown)) if self._held and self.unknown else ""

    @property
    def exists(self) -> bool:
        """Whether the table has the gateway."""
        return self._held.get(_OPTIONS, self._parts.get(_OPTIONS)) is not None

    def put_parts(self, parts: Mapping[str, GatewayPart | None], sequence: int) -> Steps[None]:
        """Record changes of the gateway's shard. None removes a part."""
        for name, part in parts.items():
            self._count_users(part, 1)
            self._count_users(self._held.get(name), -1)
            self._held[name] = part
            yield
        self._held_sequence = sequence

    def touch_service(self, name: str) -> bool:
        """Record that a Service has changed. Return True if the gateway uses it."""
        self._stale.update(self._by_service.get(name, ()))
        return name in self._by_service

    def touch_secrets(self) -> None:
        """Record that any secret may have changed."""
        self._stale.update((EntryKind.SECRET, name) for name in self.secrets)

    def advance(self, now: float, denials: dict[EntryKey, bytes | None] | None = None) -> Steps[None]:
        """Bring ``entries`` up to date. They change in one step, at the end.

        Args:
            denials: Changes of the denied clients. That step takes and clears them.
        """
        changes: dict[EntryKey, bytes | None] = {}
        was_unknown, sequence = set(self.unknown), self.sequence
        stale, self._stale = self._stale | self.unknown.keys(), set()
        for key in stale:
            self._refresh(key, now, changes)
            yield
        deadlines = {key: since + HOLD_SECONDS for key, since in self.unknown.items() if since + HOLD_SECONDS > now}
        self.deadline = min(deadlines.values(), default=None)
        if self.exists and not self._must_hold(deadlines, now):
            yield from self._release_parts(changes)
            sequence = self._held_sequence
        for key in [each for each in self._stale if each not in self._users]:
            self._stale.remove(key)
            self._refresh(key, now, changes)
        if denials:
            changes |= denials
            denials.clear()
        # A replica may have its own copy of an entry that was unknown.
        changed = [key for key, value in changes.items() if self.entries.get(key) != value or key in was_unknown]
        for key in changed:
            if (value := changes[key]) is None:
                self.entries.pop(key, None)
            else:
                self.entries[key] = value
        if changed or sequence != self.sequence:
            self.sequence = sequence
            self.changed.emit(changed)

    def _must_hold(self, awaited: Mapping[EntryKey, float], now: float) -> bool:
        if not awaited or all(awaited.keys().isdisjoint(needs_of(each)) for each in self._held.values() if each):
            return False
        if self._held_since is None:
            self._held_since = now
        return now < self._held_since + HOLD_SECONDS

    def _release_parts(self, changes: dict[EntryKey, bytes | None]) -> Steps[None]:
        held, self._held, self._held_since = self._held, {}, None
        unfetched = {key for key in self.unknown if key[0] == EntryKind.SECRET}
        for name, part in held.items():
            old = self._parts.get(name)
            if unfetched and part and old and unfetched & (needs_of(part) - needs_of(old)):
                self._held[name] = part  # the old certificate serves until the new one is here
                continue
            self._count_users(self._parts.pop(name, None), -1)
            if part:
                self._parts[name] = part
            changes[EntryKind.PART, name] = msgspec.msgpack.encode(part) if part else None
            yield

    def _refresh(self, key: EntryKey, now: float, changes: dict[EntryKey, bytes | None]) -> None:
        try:
            value = self._look_up(key) if key in self._users else None
        except NotKnown:
            self.unknown.setdefault(key, now)
            return
        if value is not None:
            changes[key] = msgspec.msgpack.encode(value)
        elif key not in self._users or key[0] == EntryKind.SECRET:
            changes[key] = None
        elif now >= self.unknown.setdefault(key, now) + HOLD_SECONDS:
            changes[key] = _NO_BACKENDS
        else:
            return
        self.unknown.pop(key, None)

    def _count_users(self, part: GatewayPart | None, step: int) -> None:
        for key in needs_of(part) if part else ():
            self._users[key] += step
            if not self._users[key]:
                del self._users[key]
            elif self._users[key] != step:
                continue
            # The entry has got its first user, or lost its last.
            self._stale.add(key)
            if key[0] == EntryKind.SECRET:
                self.secrets ^= {key[1]}
            elif keys := self._by_service.pop(service := split_backends_name(key[1])[0], set()) ^ {key}:
                self._by_service[service] = keys
