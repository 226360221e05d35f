"""Writes a CiliumEndpoint for each of Cilia's pods, with an identity of Cilium's, on the leader."""

import asyncio
import random
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from typing import Any, Final

from msgspec.structs import replace

from cilia.contracts import tables
from cilia.contracts.ids import Identity
from cilia.contracts.labels import CLUSTER, DEFAULT_SOURCE, NAMESPACE, Label
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.errors import Unavailable
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.store import Store
from services.kubernetes.api.writer import Writer
from services.kubernetes.cilium.objects import CiliumEndpoint, CiliumIdentity, SecurityLabels
from services.kubernetes.config import Config
from services.kubernetes.exports.desired import Body, endpoint_object
from services.kubernetes.exports.kind import KindExporter, RateLimiter, RowPending
from services.kubernetes.term import Term
from services.kubernetes.workloads.pods import Pod
from services.kubernetes.workqueue import WorkQueue

WORKERS: Final = 8
MAX_BACKOFF_SECONDS: Final = 3.0
NUMBERS: Final = range(256, 1 << 16)
"""The numbers of pods in a cluster whose ID is 0."""


class PodExports:
    """The exports of one term.

    Args:
        rows: The endpoints table, by :func:`~.imports.row_key`.
        identities: The identities table, by number.
    """

    def __init__(
        self,
        term: Term,
        config: Config,
        *,
        pods: Store[Pod],
        members: Store[tables.Node],
        rows: Store[tables.Endpoint],
        identities: Store[tables.IdentityRow],
        endpoints: Reflector[CiliumEndpoint],
        numbers: Reflector[CiliumIdentity],
    ) -> None:
        self._term, self._cluster, self._rate = term, config.cluster, RateLimiter(config.exports_per_second)
        self._pods, self._members, self._rows, self._identities = pods, members, rows, identities
        self._endpoints, self._numbers = endpoints, numbers
        self._exporter = KindExporter(endpoints, self._desired_endpoint)
        self._index = CiliumIdentities(numbers, self._on_identity_deleted)
        self._users: dict[int, set[str]] = {}
        """Cilium's identity -> the pods that were given it."""
        self._queue = WorkQueue("CiliumEndpoint", self.reconcile, max_delay_seconds=MAX_BACKOFF_SECONDS)

    async def run(self) -> None:
        """Reconcile until cancelled."""
        causes: tuple[tuple[Store[Any], Callable[[str], None]], ...] = (
            (self._numbers, self._index.update),
            (self._endpoints, self._queue.add),
            (self._pods, self._queue.add),
            (self._rows, lambda key: self._queue.add(key.partition("/")[2])),
        )
        with ExitStack() as stack:
            time_slice = TimeSlice()
            for store, changed in causes:
                stack.enter_context(store.subscribe(changed, from_now=True))
                for key in store.objects:
                    changed(key)
                    await time_slice.maybe_yield()
            await self._queue.run(WORKERS)

    async def reconcile(self, key: str) -> bool:
        """Write or delete one pod's CiliumEndpoint. Return False if a row is still missing."""
        if (row := self._row_of(key)) and (labels := self._labels_of(row)):
            await self._index.ensure(self._term.api, labels)
        return await self._exporter.reconcile(self._term.api, self._rate, key)

    def _row_of(self, key: str) -> tables.Endpoint | None:
        pod = self._pods.objects.get(key)
        return self._rows.objects.get(f"{pod.node}/{key}") if pod else None

    def _labels_of(self, row: tables.Endpoint) -> SecurityLabels | None:
        identity = self._identities.objects.get(str(row.identity))
        return cilium_labels(identity.labels, self._cluster) if identity else None

    def _desired_endpoint(self, key: str) -> Body | None:
        if (row := self._row_of(key)) is None:
            return None
        labels, member, present = self._labels_of(row), self._members.objects.get(row.node), self._endpoints.objects
        number = self._index.find(labels, present[key].identity if key in present else 0) if labels else 0
        if not (labels and member and number):
            raise RowPending
        self._users.setdefault(number, set()).add(key)
        texts = tuple(sorted(f"{name}={value}" if value else name for name, value in labels))
        numbered = replace(row, identity=Identity(number))
        return endpoint_object(numbered, self._pods.objects[key], tables.IdentityRow(texts), member)

    def _on_identity_deleted(self, number: int) -> None:
        for key in self._users.pop(number, ()):
            self._queue.add(key)


# Finds or creates the CiliumIdentity of a label set, by the rules of Cilium's own allocator.
#
# An object's name is its number, so the API server refuses a number that is taken. Cilium tolerates
# several numbers for one label set, and its operator deletes those that no CiliumEndpoint uses.


def cilium_labels(labels: Iterable[str], cluster: str) -> SecurityLabels:
    """Return the labels that Cilium gives a pod whose identity in Cilia has these labels."""
    own = {(f"{source}:{key}", value) for source, key, value in map(Label.parse, labels) if source == DEFAULT_SOURCE}
    return frozenset(own | {(f"{DEFAULT_SOURCE}:{CLUSTER}", cluster)})


class CiliumIdentities:
    """An index of the CiliumIdentities by their labels. Subscribe :meth:`update` to the watch.

    Args:
        deleted: Receives the number of each deleted identity.
    """

    def __init__(self, present: Reflector[CiliumIdentity], deleted: Callable[[int], None]) -> None:
        self._present, self._deleted = present, deleted
        self._labels: dict[int, SecurityLabels] = {}
        self._numbers: dict[SecurityLabels, set[int]] = {}
        self._creating = asyncio.Lock()

    def update(self, name: str) -> None:
        """Apply the change of one object."""
        if name.isdecimal():
            found = self._present.objects.get(name)
            self._put(int(name), frozenset(found.security_labels.items()) if found else None)

    def find(self, labels: SecurityLabels, preferred: int) -> int:
        """Return a number with these labels, or 0. A pod keeps the ``preferred`` one if it can."""
        numbers = self._numbers.get(labels, ())
        return preferred if preferred in numbers else min(numbers, default=0)

    async def ensure(self, api: Writer, labels: SecurityLabels) -> None:
        """Create an identity for labels that have none.

        Raises:
            Unavailable: The API server has refused, or the number was taken meanwhile.
        """
        if labels in self._numbers:
            return
        async with self._creating:  # the pods of one workload start together
            if labels not in self._numbers:
                number, body = self._choose_number(), dict(sorted(labels))
                metadata = {"name": str(number), "labels": {NAMESPACE: body.get(f"{DEFAULT_SOURCE}:{NAMESPACE}", "")}}
                await api.create(self._present.resource, {"metadata": metadata, "security-labels": body})
                self._put(number, labels)

    def _choose_number(self) -> int:
        start = random.randrange(len(NUMBERS))
        candidates = (NUMBERS[start - step] for step in range(len(NUMBERS)))
        if number := next((each for each in candidates if each not in self._labels), 0):
            return number
        raise Unavailable("Cilium's identities", f"all {len(NUMBERS):,} numbers are taken")

    def _put(self, number: int, labels: SecurityLabels | None) -> None:
        if (before := self._labels.get(number)) == labels:
            return
        if before is not None:
            del self._labels[number]
            self._numbers[before].discard(number)
            if not self._numbers[before]:
                del self._numbers[before]
            self._deleted(number)
        if labels is not None:
            self._labels[number] = labels
            self._numbers.setdefault(labels, set()).add(number)
