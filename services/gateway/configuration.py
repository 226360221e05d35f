"""Translates entries into Envoy's resources, and finds the entries that Envoy rejects.

Many routes share one resource, and many resources one message. A rejected change is therefore
undone, and tried again in halves. An entry that is rejected alone keeps its previous value.
"""

import logging
import socket
from collections.abc import Mapping, Sequence, Set
from contextlib import suppress
from typing import Final

import msgspec

from cilia.contracts.gateway_routes import GatewayRoute
from cilia.contracts.gateways import GatewayPart
from cilia.envoy.gateway_link import (
    DENIAL_KINDS,
    MAX_REASON_CHARACTERS,
    DeniedBackends,
    EntryKey,
    EntryKind,
    Target,
    needs_of,
    split_backends_name,
)
from cilia.envoy.gateway_log import access_logs
from cilia.envoy.xds.session import Key
from cilia.model.http.files import LogSettings
from services.gateway.delivery import Delivery, Rejected
from services.gateway.resources.environment import Environment, safe_upgrades
from services.gateway.resources.translator import Translator

log = logging.getLogger(__name__)

Changes = Mapping[EntryKey, bytes | None]
_LOG: Final = (EntryKind.LOG, "")
_RANKS: Final[dict[str, int]] = {kind: rank for rank, kind in enumerate(EntryKind, 1)}
_decode_part: Final = msgspec.msgpack.Decoder(GatewayPart).decode
_decode_targets: Final = msgspec.msgpack.Decoder(tuple[Target, ...]).decode
_decode_denied: Final = msgspec.msgpack.Decoder(DeniedBackends).decode
_decode_secret: Final = msgspec.msgpack.Decoder(dict[str, bytes]).decode


class Configuration:
    """The entries that Envoy has accepted, and their resources. It outlives an Envoy process."""

    def __init__(self) -> None:
        self._entries: dict[EntryKey, bytes] = {}
        self._upgrades = safe_upgrades("")
        self._translator = _new_translator(None, self._upgrades)
        self._undelivered = set(self._translator.resources)
        self._rejected: dict[EntryKey, dict[str, str]] = {}

    @property
    def keys(self) -> set[EntryKey]:
        """The keys of the accepted and the rejected entries."""
        return self._entries.keys() | self._rejected.keys()

    @property
    def has_rejections(self) -> bool:
        """Whether Envoy has rejected the current value of an entry."""
        return bool(self._rejected)

    def refused(self) -> dict[str, str]:
        """Return the name of each part that is not served as it should be, with the reason."""
        return self._translator.refused | {name: why for each in self._rejected.values() for name, why in each.items()}

    async def restore(self, delivery: Delivery) -> None:
        """Give a new Envoy what the previous one had."""
        self._undelivered = set(self._translator.resources)
        try:
            await self._deliver(delivery)
        except Rejected:
            entries = dict(self._entries)
            self._translate(dict.fromkeys(entries))
            await self.apply(delivery, entries, entries.keys())

    async def adapt(self, delivery: Delivery, envoy_version: str) -> None:
        """Serve what this version of Envoy can serve safely, if the version is known."""
        if envoy_version and (upgrades := safe_upgrades(envoy_version)) != self._upgrades:
            self._upgrades = upgrades
            self._rebuild()
            await self._deliver(delivery)

    async def apply(
        self, delivery: Delivery, desired: Mapping[EntryKey, bytes], keys: Set[EntryKey], *, retries: bool = False
    ) -> None:
        """Wait until Envoy serves the changed entries, except for those that it rejects.

        Args:
            retries: Also try the rejected entries again. A new secret always causes that.
        """
        if retries or any(kind == EntryKind.SECRET for kind, _ in keys):
            keys = keys | self._rejected.keys()
        for key in keys:
            self._rejected.pop(key, None)
        changes = {key: desired.get(key) for key in keys if desired.get(key) != self._entries.get(key)}
        if any(kind == EntryKind.BACKENDS for kind, _ in changes):  # Envoy gets endpoints before routes
            denials = {key: value for key, value in changes.items() if value and key[0] in DENIAL_KINDS}
            await self._apply_changes(delivery, denials)
        await self._apply_changes(delivery, changes)

    async def _apply_changes(self, delivery: Delivery, changes: Changes) -> None:
        if changes and (reason := await self._attempt(delivery, changes)):
            await self._isolate(delivery, sorted(changes.items(), key=_rank), reason)
            await self._deliver(delivery)

    async def _isolate(self, delivery: Delivery, changes: Sequence[tuple[EntryKey, bytes | None]], reason: str) -> None:
        if len(changes) == 1:
            key = changes[0][0]
            log.warning("not serving the %s '%s': %s", *key, reason)
            self._rejected[key] = dict.fromkeys(self._parts_using(key), reason)
            return
        for half in (changes[: len(changes) // 2], changes[len(changes) // 2 :]):
            if reason := await self._attempt(delivery, dict(half)):
                await self._isolate(delivery, half, reason)

    def _parts_using(self, key: EntryKey) -> list[str]:
        if key[0] == EntryKind.PART:
            return [key[1]]
        parts = ((name, value) for (kind, name), value in self._entries.items() if kind == EntryKind.PART)
        return [name for name, value in parts if key in needs_of(_decode_part(value))]

    async def _attempt(self, delivery: Delivery, changes: Changes) -> str:
        """Deliver changes, or undo them and return the reason."""
        undo = {key: self._entries.get(key) for key in changes}
        try:
            self._translate(changes)
            await self._deliver(delivery)
            undo = {}
        except Rejected as error:
            return str(error)[:MAX_REASON_CHARACTERS]
        except Exception as error:  # a part that breaks the translator must not stop the others
            self._store(undo)
            self._rebuild()
            undo = {}
            detail = error if isinstance(error, msgspec.DecodeError) else type(error).__name__  # others may quote a key
            return f"this release of cilia-gateway cannot translate it: {detail}"
        finally:
            if undo:
                self._translate(undo)
        return ""

    async def _deliver(self, delivery: Delivery) -> None:
        changed, self._undelivered = self._undelivered, set()
        await delivery.deliver(self._translator.resources, changed)

    def _translate(self, changes: Changes) -> None:
        self._store(changes)
        if _LOG in changes:
            self._rebuild()
        else:
            self._undelivered |= _update(self._translator, changes)

    def _store(self, changes: Changes) -> None:
        for key, value in changes.items():
            if value is None:
                self._entries.pop(key, None)
            else:
                self._entries[key] = value

    def _rebuild(self) -> None:
        self._undelivered |= self._translator.resources.keys()
        self._translator = _new_translator(self._entries.get(_LOG), self._upgrades)
        _update(self._translator, self._entries)
        self._undelivered |= self._translator.resources.keys()


def _new_translator(log_entry: bytes | None, upgrades: tuple[str, ...]) -> Translator:
    logs = access_logs(msgspec.msgpack.decode(log_entry, type=LogSettings)) if log_entry else []
    return Translator(
        Environment(
            addresses=("0.0.0.0", "::") if socket.has_dualstack_ipv6() else ("0.0.0.0",),
            log_fields={"access_log": logs},
            upgrades=upgrades,
        )
    )


def _update(translator: Translator, changes: Changes) -> set[Key]:
    def of_kind(wanted: EntryKind) -> list[tuple[str, bytes | None]]:
        return [(name, value) for (kind, name), value in changes.items() if kind == wanted]

    translator.put_denials(
        {name: _decode_denied(value) if value else None for name, value in of_kind(EntryKind.DENIED)},
        {address: value.decode() if value else None for address, value in of_kind(EntryKind.CLIENT)},
    )
    return translator.update(
        parts={name: _decode_part(value).value if value else None for name, value in of_kind(EntryKind.PART)},
        backends={split_backends_name(name): _targets(value) for name, value in of_kind(EntryKind.BACKENDS)},
        secrets={name: _decode_secret(value) if value else None for name, value in of_kind(EntryKind.SECRET)},
    )


def _targets(value: bytes | None) -> tuple[tuple[str, int, int], ...]:
    return tuple((each.address, each.port, each.weight) for each in _decode_targets(value)) if value else ()


def _rank(change: tuple[EntryKey, bytes | None]) -> tuple[bool, int, bool, str]:
    """Put an entry after those that it depends on, and removals last, in the reverse order."""
    (kind, name), value = change
    if value is None:
        return True, -_RANKS.get(kind, 0), False, name
    is_route = False
    with suppress(msgspec.DecodeError):
        is_route = kind == EntryKind.PART and isinstance(_decode_part(value).value, GatewayRoute)
    return False, _RANKS.get(kind, 0), is_route, name
