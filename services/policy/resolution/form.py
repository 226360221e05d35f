"""Chooses between the flat and the shared form of resolved policy.

The form is part of the layout record in etcd, so all replicas switch at one revision. Each reader
then has to request a snapshot, and that request says whether it understands the shared form.
Every message shows its form (:mod:`cilia.contracts.distribution`), so readers never mix the two.
"""

import asyncio
import logging
import time
from typing import Final

import msgspec
from nats.aio.msg import Msg

from cilia.contracts.distribution import SnapshotRequest
from cilia.contracts.principals import Role
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Txn, get, put, unchanged_prefix
from services.policy.config import Config
from services.policy.resolution.informer import PolicyInformer
from services.policy.resolution.layout import first_record, layout_key, shared_epoch, with_form

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 10.0
RETRY_SECONDS: Final = 0.5
MAX_NAME_CHARACTERS: Final = 128
_REQUEST_DECODER: Final = msgspec.msgpack.Decoder(SnapshotRequest)


class FormSwitch:
    """Every replica runs ``serve_flat_readers``, and the leader also runs ``choose``."""

    def __init__(self, informer: PolicyInformer, config: Config) -> None:
        self._informer, self._etcd, self._config = informer, informer.etcd, config
        self._layout_key = layout_key(informer.keys)
        self._reader_key = f"{informer.keys.progress(Role.POLICY)}/flat-reader"
        self._reader = ""
        self._has_reader = Wakeup()
        self._record_again_at = 0.0
        self._obstacle = self._failure = ""
        informer.resolved.defer_if(self._defers)

    @property
    def warnings(self) -> tuple[str, ...]:
        """Why a large cluster uses the flat form, or why a reader cannot get that form."""
        slow = self._obstacle and f"policies for many pods are resolved slowly (flat form), because {self._obstacle}"
        return tuple(filter(None, (slow, self._failure)))

    @property
    def _is_large(self) -> bool:
        """The limit is lower in the shared form, so that a cluster near it keeps its form."""
        identities, limit = len(self._informer.resolver.current().subjects), self._config.shared_form_identities
        return identities >= (limit // 2 if self._informer.is_shared else limit)

    def _defers(self, request: Msg) -> bool:
        """Return True if a valid snapshot request has to wait for the flat form."""
        if _REQUEST_DECODER.decode(request.data).combines_rules:
            return False
        is_shared = self._informer.is_shared
        if is_shared or (self._is_large and time.monotonic() >= self._record_again_at):
            name = ".".join(request.reply.split(".")[1:3])  # see cilia.contracts.subjects.inbox
            self._reader = f"the client {name[:MAX_NAME_CHARACTERS]!r}"
            self._has_reader.set()
        return is_shared

    async def serve_flat_readers(self) -> None:
        """Switch to the flat form for the readers that need it, until cancelled."""
        while True:
            await self._has_reader.wait()
            self._record_again_at = time.monotonic() + self._config.flat_form_seconds / 10
            try:
                await self._etcd.put(self._reader_key, f"{time.time():.0f} {self._reader}".encode())
                await self._switch_to_flat(f"{self._reader} needs it")
                self._failure = ""
            except Unavailable as error:
                self._failure = f"failed to switch to the flat form of policy for {self._reader}: {error}"
                log.warning("%s; will retry", self._failure)
                await asyncio.sleep(RETRY_SECONDS)
                self._has_reader.set()
            else:
                self._informer.resolved.retry_deferred()

    async def choose(self) -> None:
        """Use the shared form while the cluster is large and permits it, until cancelled."""
        try:
            while True:
                if self._informer.is_shared:
                    await self._check_shared()
                elif not self._is_large:
                    self._obstacle = ""
                else:
                    self._obstacle = await self._switch_to_shared()
                await asyncio.sleep(min(CHECK_SECONDS, self._config.flat_form_seconds))
        finally:
            self._obstacle = ""

    async def _check_shared(self) -> None:
        self._obstacle = ""
        if not self._is_large and not self._informer.mirror.barrier.is_recovering:
            await self._switch_to_flat("the cluster has few identities")

    async def _switch_to_flat(self, reason: str) -> None:
        while (record := await self._etcd.get(self._layout_key)) and shared_epoch(record.value):
            write = put(record.key, with_form(record.value, 0))
            if (await self._etcd.txn(Txn((unchanged_prefix(record.key, record.mod_revision),), (write,)))).succeeded:
                log.info("resolved policy switches to the flat form, because %s", reason)
        if record:
            await self._informer.reach(record.mod_revision)

    async def _switch_to_shared(self) -> str:
        """Switch if nothing prevents it. Otherwise return the obstacle."""
        found = await self._etcd.txn(Txn((), (get(self._layout_key), get(self._reader_key))))
        values, epoch = {each.key: each.value for each in found.records}, self._informer.mirror.epoch
        when, _, reader = values.get(self._reader_key, b"").decode(errors="replace").partition(" ")
        if when.isdecimal() and (left := int(when) + self._config.flat_form_seconds - time.time()) > 0:
            return (
                f"{reader} does not understand the shared form; upgrade or stop it, and the shared form "
                f"returns in {left // 60 + 1:.0f} min (setting flat_form_seconds)"
            )
        watched = self._layout_key, self._reader_key
        write = put(self._layout_key, with_form(values.get(self._layout_key) or first_record(self._config), epoch))
        outcome = await self._etcd.txn(Txn([unchanged_prefix(each, found.revision) for each in watched], (write,)))
        if outcome.succeeded:
            log.info("resolved policy switches to the shared form")
            await self._informer.reach(outcome.revision)
        return ""
