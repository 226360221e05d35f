"""Fetches a gateway's denials, and follows the addresses of the clients that they concern."""

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Iterable
from hashlib import blake2s
from typing import Final

from msgspec.msgpack import encode
from msgspec.structs import astuple

from cilia.bus import Bus
from cilia.contracts.gateway_denials import POLICY_GATEWAY_DENIALS, DenialGroup, FetchDenials
from cilia.contracts.ids import Identity, NodeName, Revision, history_of
from cilia.contracts.tables import ADDRESSES, PodAddresses, PodKey
from cilia.envoy.gateway_link import DeniedBackends, EntryKey, EntryKind
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Failure, Unavailable
from cilia.table.shard import Change
from cilia.table.subscriber import TableSubscriber

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 20.0
"""Interval of the calls that make up for a lost notification."""
REQUEST_SECONDS: Final = 10.0
LEAVE_SECONDS: Final = 1.0
"""Time for which a departed pod stays denied. A relabelled pod's new row may arrive later."""


class DeniedClients:
    """The entries for denied clients. No I/O."""

    def __init__(self) -> None:
        self.changes: dict[EntryKey, bytes | None] = {}
        """The caller takes and clears them."""
        self.group_of: dict[Identity, str] = {}
        self._groups: dict[str, bytes] = {}
        self._pods: dict[PodKey, PodAddresses] = {}
        self._owners: dict[str, set[PodKey]] = {}

    def put_groups(self, groups: Iterable[DenialGroup]) -> None:
        """Replace the groups. A group's name depends only on its backends."""
        old, old_groups = self.group_of, self._groups
        self.group_of, self._groups = {}, {}
        for group in groups:
            value = encode(DeniedBackends(*astuple(group)[1:]))
            self._groups[name := blake2s(value, digest_size=12).hexdigest()] = value
            self.group_of.update(dict.fromkeys(group.identities, name))
        for name in old_groups.keys() ^ self._groups.keys():
            self.changes[EntryKind.DENIED, name] = self._groups.get(name)
        for key in [each for each in self._pods if old.get(each.identity) != self.group_of.get(each.identity)]:
            self.put_pod(key, self._pods[key])

    def put_pod(self, key: PodKey, row: PodAddresses | None) -> None:
        """Add, replace or remove a pod. It counts only while its identity is in a group."""
        old = self._pods.pop(key, None)
        for address in _addresses(old):
            self._owners[address].remove(key)
        if row:
            self._pods[key] = row
        for address in _addresses(row):
            self._owners.setdefault(address, set()).add(key)
        for address in {*_addresses(old), *_addresses(row)}:
            group = self.group_of.get(self.identity_at(address))
            self.changes[EntryKind.CLIENT, address] = group.encode() if group else None
            if not self._owners[address]:
                del self._owners[address]

    def identity_at(self, address: str) -> Identity:
        """Return the identity of the latest pod with an address; 0 if none is known."""
        owner = max(self._owners.get(address, ()), key=lambda each: self._pods[each].since, default=None)
        return owner.identity if owner else Identity(0)


def _addresses(row: PodAddresses | None) -> list[str]:
    return [each for each in (row.ipv4, row.ipv6) if each] if row else []


class DenialCache:
    """The denials of one gateway. Without the policy component, it keeps the last ones.

    Args:
        changed: Called when an attribute has changed.

    Attributes:
        revision: ``clients`` has the denials of this revision; 0 until the first response.
        covered: The backends to which that applies.
        history: The latest history of etcd from which ``clients`` has anything.
        problem: Why the latest call failed.
    """

    def __init__(self, bus: Bus, node: NodeName, gateway: str, changed: Callable[[], None]) -> None:
        self.clients = DeniedClients()
        self.revision = Revision(0)
        self.covered: frozenset[str] = frozenset()
        self.problem = ""
        self.history = 0
        self._bus, self._node, self._gateway, self._changed = bus, node, gateway, changed
        self._table = TableSubscriber(bus, ADDRESSES)
        self._backends: frozenset[str] | None = None
        self._wanted = Revision(0)
        self._digest = ""
        self._departed: dict[PodKey, float] = {}
        self._wakeup, self._has_groups, self._has_departed = Wakeup(), asyncio.Event(), Wakeup()

    def set_backends(self, backends: Collection[str]) -> None:
        """Replace the gateway's backends. No call is made before they are known."""
        if backends != self._backends:
            self._backends = frozenset(backends)
            self._wakeup.set()

    def require(self, revision: int) -> bool:
        """Return True if ``clients`` has a revision's denials. Otherwise request them."""
        if max(self.revision, self._wanted) < revision:
            self._wanted = Revision(revision)
            self._wakeup.set()
        return self.revision >= revision

    async def run(self) -> None:
        """Keep the denials current until cancelled."""
        backoff = Backoff(0.02, 1.0)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow_addresses())
            group.create_task(self._forget_departed())
            while True:
                await self._wakeup.wait(POLL_SECONDS)
                while self._backends is not None and not await self._try_fetch(self._backends):
                    await backoff.sleep()
                backoff.reset()

    async def _try_fetch(self, backends: frozenset[str]) -> bool:
        try:
            await self._fetch(backends)
            self.problem = ""
        except Failure as error:
            if self.revision and not self.problem:
                log.warning("failed to fetch the egress denials of gateway %s, will retry: %s", self._gateway, error)
            self.problem = f"the agent failed to fetch its clients' egress denials: {error}"
        self._changed()
        return not self.problem

    async def _fetch(self, backends: frozenset[str]) -> None:
        at_least = max(self._wanted, self.revision)
        request = FetchDenials(self._node, self._gateway, tuple(sorted(backends)), at_least, self._digest)
        response = await self._bus.call(POLICY_GATEWAY_DENIALS, request, timeout=REQUEST_SECONDS)
        if response.groups is not None:
            shards = {str(identity) for each in response.groups for identity in each.identities}
            await self._load_addresses(shards)
            self.clients.put_groups(response.groups)
            for shard in set(self._table.shards) - shards:
                self._table.drop_shard(shard)
        self.history = max(self.history, history_of(response.revision))
        self.revision, self.covered, self._digest = response.revision, backends, response.digest

    async def _load_addresses(self, shards: Collection[str]) -> None:
        table = self._table
        for shard in shards:
            self._has_groups.set()
            table.add_shard(shard)
        try:
            async with asyncio.timeout(REQUEST_SECONDS):
                await table.wait_until(lambda: all(map(table.shard_complete, shards)))
        except TimeoutError:
            raise Unavailable("identity", "it has not sent the addresses of the denied pods") from None
        self._put_changes(table.take_changes())

    async def _follow_addresses(self) -> None:
        await self._has_groups.wait()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._table.run())
            async for changes in self._table.changes():
                self._put_changes(changes)
                self._changed()

    def _put_changes(self, changes: Iterable[Change[PodKey, PodAddresses]]) -> None:
        for change in changes:
            self.history = max(self.history, history_of(change.sequence))
            for key in change.removes:
                self._departed.setdefault(key, time.monotonic() + LEAVE_SECONDS)
                self._has_departed.set()
            for key, row in change.upserts.items():
                self._departed.pop(key, None)
                self.clients.put_pod(key, row)

    async def _forget_departed(self) -> None:
        while True:
            await self._has_departed.wait()
            while self._departed:
                key, deadline = next(iter(self._departed.items()))
                if (seconds := deadline - time.monotonic()) > 0:
                    await asyncio.sleep(seconds)
                else:
                    del self._departed[key]
                    self.clients.put_pod(key, None)
                    self._changed()
