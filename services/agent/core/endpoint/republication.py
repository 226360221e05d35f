"""Keeps the control plane's list of this node's endpoints in sync with the node's actual pods.

It repairs three kinds of difference:

- A pod is not listed, because the node was removed from the cluster. The pod is published again.
- A pod's address block now belongs to another node. The pod's endpoint is deleted.
- A listed endpoint has no pod, because the node lost its state files. The entry is removed.

The comparison runs each time the node registers. It also runs when the list changes, because a
request that timed out can still be executed later. A difference must persist for a while, so that
requests in flight can finish first.
"""

import asyncio
import logging
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Final, Protocol

from msgspec.structs import replace

from cilia.contracts.ids import EndpointId, Identity, NodeName, Revision, history_of
from cilia.contracts.tables import ENDPOINTS, Endpoint, EndpointKey
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Wakeup
from cilia.table.subscriber import TableSubscriber
from services.agent.core.endpoint.parts import LifecycleDeps
from services.agent.core.endpoint.publication import row_of
from services.agent.core.endpoint.store import Pod

log = logging.getLogger(__name__)

MAX_CONCURRENT: Final = 32
"""Maximum number of rows that are published concurrently."""
BATCH_SIZE: Final = 256
"""Maximum number of rows in one request, after etcd has lost data."""
RETRY_SECONDS: Final = 1.0
MAX_RETRY_SECONDS: Final = 5.0
SETTLE_SECONDS: Final = 1.0
"""How long a difference must persist before it is repaired. A response may be in flight."""
ROWS_PER_SECOND: Final = 40
"""Rate of comparisons while nothing differs. In a busy cluster the sequence always advances."""

Difference = tuple[EndpointId, Endpoint | None, Pod | None]
"""An endpoint ID whose published row and local pod do not match."""


class Rows(Protocol):
    """The published rows of this node's pods."""

    async def wait_for_rows(self, revision: Revision) -> Mapping[EndpointId, Endpoint]:
        """Wait until the table has reached ``revision``, and return the rows."""
        ...

    async def wait_newer(self, revision: Revision) -> Revision:
        """Wait until the table is newer than ``revision``, and return its revision."""
        ...


class OwnRows:
    """Rows of one node, from the agent's mirror of its shard of the table of endpoints."""

    def __init__(self, table: TableSubscriber[EndpointKey, Endpoint], node: NodeName) -> None:
        self._table = table
        self._shard = ENDPOINTS.shard(EndpointKey(node, EndpointId(0)))

    async def wait_for_rows(self, revision: Revision) -> Mapping[EndpointId, Endpoint]:
        """Wait until the table has reached ``revision``, and return the rows."""
        await self._table.wait_sequence(self._shard, revision)
        return {key.id: row for key, row in self._table.rows(self._shard).items()}

    async def wait_newer(self, revision: Revision) -> Revision:
        """Wait until the table is newer than ``revision``, and return its revision."""
        await self._table.wait_sequence(self._shard, revision + 1)
        return Revision(self._table.sequence(self._shard))


class Lifecycle(Protocol):
    """The operations that this module needs from services.agent.core.endpoint.lifecycle."""

    async def republish(self, endpoint: EndpointId) -> bool: ...

    async def drop_if_address_lost(self, endpoint: EndpointId) -> None: ...


class Republisher:
    """Keeps the node's rows in sync with its pods. The supervisor runs ``run`` and ``watch``."""

    def __init__(
        self, parts: LifecycleDeps, lifecycle: Lifecycle, rows: Rows, node: NodeName, *, with_names: bool = False
    ) -> None:
        self._parts = parts
        self._lifecycle = lifecycle
        self._rows = rows
        self._row_of = partial(row_of, node, with_names=with_names)
        self._registered_at: Revision | None = None
        self._unchecked: set[EndpointId] = set()
        self._unpublished: set[EndpointId] = set()
        self._is_batch_due = False
        self._wake = Wakeup()
        self._backoff = Backoff(RETRY_SECONDS, MAX_RETRY_SECONDS)

    @property
    def pending(self) -> int:
        """Pods whose rows have to be compared or written."""
        pods = (self._parts.endpoints.get(endpoint) for endpoint in self._unpublished | self._unchecked)
        return sum(pod is not None and not pod.disconnecting for pod in pods)

    @property
    def is_done(self) -> bool:
        """Whether no comparison is due, and the rows of all connected pods are written.

        A pod without an identity does not count, because it gets none during a recovery.
        """
        return self._registered_at is None and not any(map(self._is_connected, self._unpublished | self._unchecked))

    def _is_connected(self, endpoint: EndpointId) -> bool:
        pod = self._parts.endpoints.get(endpoint)
        return pod is not None and bool(pod.identity) and not pod.disconnecting

    def compare(self, revision: Revision) -> None:
        """Schedule a comparison of the current pods with the rows at a registration's revision."""
        self._unchecked = {pod.id for pod in self._parts.endpoints if not pod.disconnecting}
        self._registered_at = revision
        self._wake.set()

    async def run(self) -> None:
        """Compare and publish, until cancelled."""
        async with asyncio.TaskGroup() as group:
            await self._run(group)

    async def _republish(self, group: asyncio.TaskGroup, endpoint: EndpointId) -> bool:
        """Publish a pod's row. If its identity changes, do not wait for that identity's policy.

        During a recovery, no policy arrives before all rows are published.
        """
        before, task = self._parts.endpoints.get(endpoint), group.create_task(self._lifecycle.republish(endpoint))
        while not (await asyncio.wait([task], timeout=RETRY_SECONDS))[0]:
            if before and (now := self._parts.endpoints.get(endpoint)) and now.identity != before.identity:
                return True
        return task.result()

    async def _run(self, group: asyncio.TaskGroup) -> None:
        while True:
            await self._wake.wait()
            if self._registered_at is not None:
                await self._compare(self._registered_at)
            if self._is_batch_due:
                await self._publish_batches()
            some = sorted(self._unpublished, key=self._is_connected, reverse=True)[:MAX_CONCURRENT]
            done = await asyncio.gather(*(self._republish(group, endpoint) for endpoint in some))
            self._unpublished.difference_update(endpoint for endpoint, ok in zip(some, done, strict=True) if ok)
            if all(done):
                self._backoff.reset()
            else:
                await self._backoff.sleep()
            if self._unpublished:
                self._wake.set()

    async def _publish_batches(self) -> None:
        """Publish the pods that keep their identities. ``watch`` repairs any outdated row."""
        parts = self._parts
        pods = [pod for pod in parts.endpoints if pod.id in self._unpublished and self._is_connected(pod.id)]
        for first in range(0, len(pods), BATCH_SIZE):
            incarnation = await parts.registrar.incarnation()
            if (written := await parts.publisher.publish_many(pods[first : first + BATCH_SIZE], incarnation)) is None:
                return
            self._unpublished.difference_update(written)
        self._is_batch_due = False

    async def watch(self) -> None:
        """Compare whenever the rows may have changed, until cancelled."""
        revision, suspects = Revision(0), frozenset[Difference]()
        while True:
            if not suspects:
                revision = await self._rows.wait_newer(revision)
            rows = await self._rows.wait_for_rows(revision)
            found = frozenset(self._differences(rows))
            for endpoint, _, pod in found & suspects:
                if pod is None:
                    self._withdraw(endpoint)
                else:
                    self._unpublished.add(endpoint)
                    self._wake.set()
            suspects = found - suspects
            await asyncio.sleep(SETTLE_SECONDS if found else max(SETTLE_SECONDS, len(rows) / ROWS_PER_SECOND))

    def _is_published(self, pod: Pod, row: Endpoint | None) -> bool:
        """Compare the fields that the agent sets."""
        if row and not pod.uid:  # an older identity component drops this field, which only a Pod fills
            row = replace(row, probe_ports=())
        return row is not None and replace(row, omitted_labels=None, twin_identity=Identity(0)) == self._row_of(pod)

    def _differences(self, rows: Mapping[EndpointId, Endpoint]) -> Iterator[Difference]:
        for pod in self._parts.endpoints:
            row = rows.get(pod.id)
            if pod.identity and not pod.disconnecting and not self._is_published(pod, row):
                yield pod.id, row, pod
        for endpoint, row in rows.items():
            if self._parts.endpoints.get(endpoint) is None and not self._parts.endpoints.is_reserved(endpoint):
                yield endpoint, row, None

    async def _compare(self, revision: Revision) -> None:
        for endpoint in list(self._unchecked):
            await self._lifecycle.drop_if_address_lost(endpoint)
        rows = await self._rows.wait_for_rows(revision)
        if self._registered_at != revision:  # the node re-registered, so the rows may be stale
            self._wake.set()
            return
        self._registered_at, self._is_batch_due = None, history_of(revision) > 0
        for pod in self._parts.endpoints:
            if pod.id in self._unchecked and not pod.disconnecting and not self._is_published(pod, rows.get(pod.id)):
                self._unpublished.add(pod.id)
        self._unchecked.clear()
        for endpoint in rows:
            if self._parts.endpoints.get(endpoint) is None:
                self._withdraw(endpoint)

    def _withdraw(self, endpoint: EndpointId) -> None:
        log.warning("removing stale endpoint %s from the control plane: it has no pod on this node", endpoint)
        self._parts.endpoints.reserve(endpoint)
        self._parts.publisher.withdraw(endpoint, lambda: self._parts.endpoints.free(endpoint))
