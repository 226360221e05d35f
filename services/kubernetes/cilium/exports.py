"""Writes a CiliumEndpoint for each of Cilia's pods, with an identity of Cilium's, on the leader."""

from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, Final

from msgspec.structs import replace

from cilia.contracts import tables
from cilia.contracts.ids import Identity
from cilia.runtime.concurrency.time_slice import TimeSlice
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.store import Store
from services.kubernetes.cilium.identities import CiliumIdentities, cilium_labels
from services.kubernetes.cilium.objects import CiliumEndpoint, CiliumIdentity, SecurityLabels
from services.kubernetes.config import Config
from services.kubernetes.exports.desired import Body, endpoint_object
from services.kubernetes.exports.kind import KindExporter, RateLimiter, RowPending
from services.kubernetes.term import Term
from services.kubernetes.workloads.pods import Pod
from services.kubernetes.workqueue import WorkQueue

WORKERS: Final = 8
MAX_BACKOFF_SECONDS: Final = 3.0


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
