"""Watches etcd for the objects that have been imported from Kubernetes.

The kubernetes component compares the API server's objects with this inventory, instead of
remembering what it sent. A new leader therefore resends nothing, and changes lost in an etcd
restore are sent again.
"""

import logging
from collections.abc import AsyncIterator, Callable
from itertools import chain
from typing import NamedTuple, TypeVar

import msgspec
from msgspec import Struct

from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.kinds import KINDS, OWNERS, kind_of
from cilia.contracts.origins import is_imported
from cilia.contracts.recovery import KUBERNETES
from cilia.contracts.service_objects import PoolSpec, ServiceSpec
from cilia.contracts.services import Service
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.language.enforcement import KEY as ENFORCEMENT
from cilia.model.policy.language.left_out import ORIGINAL_NAME, read_annotation
from cilia.model.policy.reduction.second_names import second_key
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Changes, Etcd, Event, Record, Reset, replicate
from cilia.store.replica.informer import BaseInformer

log = logging.getLogger(__name__)

T = TypeVar("T")


class Stored(NamedTuple):
    """An object that is stored: its document's ``hash``, and the revision that wrote it."""

    digest: int
    revision: Revision
    original_name: str = ""


class Addresses(NamedTuple):
    """A Service's LoadBalancer addresses, and the reason if an address is still pending."""

    balancer_ips: tuple[str, ...] = ()
    pending: str = ""


class _Object(Struct):
    """A ``ServiceObject`` without its spec, which is slow to decode."""

    document: str
    author: str = ""


class _Allocation(Struct):
    service: Service


class Inventory(BaseInformer):
    """Watches the stored policies and load balancer objects, by ``<kind>/<namespace>/<name>``.

    :meth:`run` raises Unavailable if etcd does not respond at first, or the watch cannot resume.

    Args:
        changed: Called with each changed key, imported or not, once its entire revision is applied.

    Attributes:
        stored: The objects that were imported from Kubernetes.
        addresses: The assigned or pending LoadBalancer addresses of Services.
        pools: All LoadBalancer pools, imported or not.
        enforcement: The revision that last changed the enforcement mode.
    """

    def __init__(self, etcd: Etcd, keys: Keys, changed: Callable[[str], None]) -> None:
        super().__init__()
        self.stored: dict[str, Stored] = {}
        self.addresses: dict[str, Addresses] = {}
        self.pools: set[str] = set()
        self.enforcement = Revision(0)
        self._etcd, self._keys, self._changed = etcd, keys, changed

    def has(self, key: str, document: str) -> bool:
        """Return True if an object is stored with this document, or is absent for an empty one."""
        return self.stored[key].digest == hash(document) if key in self.stored else not document

    async def read_document(self, key: str) -> str:
        """Return the stored document of an imported object, or an empty string."""
        etcd_key = self._keys.stored_object(KINDS[kind_of(key)].owner, key)
        record = await self._etcd.get(etcd_key) if key in self.stored else None
        found = record and self._decode_object(record)
        return found.document if found else ""

    def _decode_object(self, record: Record) -> PolicyObject | _Object | None:
        if record.key.startswith(self._keys.services):
            return _decode(record.key, record.value, _Object)
        return _decode(record.key, record.value, PolicyObject)

    async def is_key_taken(self, key: str) -> bool:
        """Return True if a policy that does not come from Kubernetes has this key."""
        return key not in self.stored and await self._etcd.get(self._keys.policy(key)) is not None

    def original_key_of(self, key: str) -> str:
        """Return the key of the policy that is stored only under this second key, if any."""
        if key not in self.stored or not (name := self.stored[key].original_name):
            return ""
        original = f"{key.rpartition('/')[0]}/{name}"
        return original if original not in self.stored and second_key(original, KUBERNETES) == key else ""

    def _watch(self) -> AsyncIterator[Reset | Changes]:
        keys = self._keys
        return replicate(self._etcd, keys.root, (*chain(*map(keys.object_prefixes, OWNERS)), keys.allocations))

    async def _apply(self, step: Reset | Changes) -> None:
        if isinstance(step, Reset) and self.ready.is_set():
            raise Unavailable("etcd", "the watch of imported Kubernetes objects cannot resume from its last revision")
        time_slice, found = TimeSlice(), []
        for event in step.events:
            if self.revision:
                found.append((event, self._read(event)))
            else:  # importers wait for the first revision, so the initial list may pause
                self._changed(self._apply_event(event, self._read(event)))
            await time_slice.maybe_yield()
        for key in [self._apply_event(*each) for each in found]:  # apply the revision atomically
            self._changed(key)

    def _read(self, event: Event) -> Stored | Addresses | None:
        if event.removed:
            return None
        if event.key.startswith(self._keys.allocations):
            held = _decode(event.key, event.record.value, _Allocation)
            given = Addresses(held.service.balancer_ips, held.service.pending) if held else Addresses()
            return given if any(given) else None
        found = self._decode_object(event.record)
        if not found or not is_imported(found.author):
            return None
        return Stored(hash(found.document), Revision(event.revision), read_annotation(found.document, ORIGINAL_NAME))

    def _apply_event(self, event: Event, value: Stored | Addresses | None) -> str:
        keys = self._keys
        if event.key.startswith(keys.allocations):
            key = f"{ServiceSpec.kind}/{event.key.removeprefix(keys.allocations)}"
            self.addresses.pop(key, None)
        else:
            key = keys.object_key(event.key)
            self.stored.pop(key, None)
        if isinstance(value, Addresses):
            self.addresses[key] = value
        elif value:
            self.stored[key] = value
        if key.startswith(f"{PoolSpec.kind}/"):
            (self.pools.discard if event.removed else self.pools.add)(key)
        elif key == ENFORCEMENT:
            self.enforcement = Revision(event.revision)
        return key


def _decode(key: str, value: bytes, kind: type[T]) -> T | None:
    try:
        return msgspec.json.decode(value, type=kind)
    except msgspec.DecodeError as error:
        log.warning("failed to decode %s, treating it as missing: %s", key, error)
        return None
