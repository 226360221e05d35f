"""Publishes the pods of Cilium's nodes as endpoints, on the leader, as an agent does for its node.

Only the addresses come from a pod's CiliumEndpoint. Its labels come from the Pod and its namespace.
"""

import asyncio
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from cilia.contracts import tables
from cilia.contracts.identity_service import IDENTITY_PUBLISH, IDENTITY_WITHDRAW, PublishEndpoint, WithdrawEndpoint
from cilia.contracts.ids import EndpointId, Identity, Incarnation
from cilia.contracts.keys import Keys
from cilia.contracts.labels import NAME_OF_NAMESPACE, BadLabel, security_labels
from cilia.contracts.messages import ProblemCode
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.errors import Refused
from services.kubernetes.api.store import Store
from services.kubernetes.cilium.objects import CiliumEndpoint
from services.kubernetes.term import Term
from services.kubernetes.workloads.pods import Namespace, Pod
from services.kubernetes.workqueue import WorkQueue

WORKERS: Final = 16
MAX_BACKOFF_SECONDS: Final = 3.0
POLL_SECONDS: Final = 0.1

Labels = tuple[str, ...]


def row_key(_: tables.EndpointKey, row: tables.Endpoint) -> str:
    """Return ``node/namespace/name`` of an endpoint. The node is empty for Cilium's pods."""
    return f"{'' if row.is_on_cilium else row.node}/{row.namespace}/{row.name}"


class PodImports:
    """Keeps the endpoints table in sync with the pods of Cilium's nodes.

    Args:
        rows: The endpoints table, by :func:`row_key`.

    Attributes:
        refusals: Pod -> why it has no row.
    """

    def __init__(
        self,
        keys: Keys,
        *,
        pods: Store[Pod],
        namespaces: Store[Namespace],
        endpoints: Store[CiliumEndpoint],
        members: Store[tables.Node],
        rows: Store[tables.Endpoint],
    ) -> None:
        self._keys, self._pods, self._namespaces = keys, pods, namespaces
        self._endpoints, self._members, self._rows = endpoints, members, rows
        self._published: dict[str, tuple[tables.Endpoint, Labels]] = {}
        """What this term has written. A row does not show its labels."""
        self._groups: dict[tuple[str, str], set[str]] = {}
        """A node or a namespace -> the pods to reconcile when it changes."""
        self._memberships: dict[str, tuple[tuple[str, str], ...]] = {}
        self.refusals: dict[str, str] = {}

    async def run(self, term: Term) -> None:
        """Reconcile until cancelled."""
        queue = WorkQueue("Cilium's pod", partial(self.reconcile, term), max_delay_seconds=MAX_BACKOFF_SECONDS)

        def add_group(kind: str, name: str) -> None:
            for key in self._groups.get((kind, name), ()):
                queue.add(key)

        causes: tuple[tuple[Store[Any], Callable[[str], None]], ...] = (
            (self._endpoints, queue.add),
            (self._pods, queue.add),
            (self._rows, lambda key: queue.add(key[1:]) if key.startswith("/") else None),
            (self._members, partial(add_group, "node")),
            (self._namespaces, partial(add_group, "namespace")),
        )
        with ExitStack() as stack:
            stack.callback(self._published.clear)
            stack.callback(self.refusals.clear)
            time_slice = TimeSlice()
            for store, changed in causes:
                stack.enter_context(store.subscribe(changed, from_now=True))
                for key in store.objects:
                    changed(key)
                    await time_slice.maybe_yield()
            await queue.run(WORKERS)

    async def wait_for_sync(self) -> None:
        """Wait until each pod has been published or refused in this term."""
        time_slice = TimeSlice()
        for key in self._endpoints.objects:
            while key not in self._published and key not in self.refusals and self._desired_row(key):  # noqa: ASYNC110
                await asyncio.sleep(POLL_SECONDS)
            await time_slice.maybe_yield()

    async def reconcile(self, term: Term, key: str) -> bool:
        """Publish or withdraw the row of one pod."""
        self._index(key)
        self.refusals.pop(key, None)
        row, present = self._desired_row(key), self._rows.objects.get(f"/{key}")
        if present and (row is None or (row.node, row.id) != (present.node, present.id)):
            self._published.pop(key, None)
            await term.bus.call(IDENTITY_WITHDRAW, WithdrawEndpoint(present.node, present.id))
        if row is None:
            self._published.pop(key, None)
            return True
        try:
            labels = self._labels_of(key)
            if present is None or self._published.get(key) != (row, labels):
                await self._publish(term, replace(row, identity=present.identity) if present else row, labels)
                self._published[key] = row, labels
        except BadLabel as error:
            self.refusals[key] = str(error)
        except Refused as refused:
            if refused.problem.code is not ProblemCode.BUSY:
                self.refusals[key] = refused.problem.message
            raise
        return True

    async def _publish(self, term: Term, row: tables.Endpoint, labels: Labels) -> None:
        registered = await term.etcd.get(self._keys.node(row.node))
        incarnation = Incarnation(registered.create_revision if registered else 0)
        await term.bus.call(IDENTITY_PUBLISH, PublishEndpoint(row, labels, incarnation))

    def _index(self, key: str) -> None:
        for group in self._memberships.pop(key, ()):
            self._groups[group].discard(key)
            if not self._groups[group]:
                del self._groups[group]
        if (pod := self._pods.objects.get(key)) and (found := self._endpoints.objects.get(key)) and not found.digest:
            self._memberships[key] = ("node", pod.node), ("namespace", key.partition("/")[0])
            for group in self._memberships[key]:
                self._groups.setdefault(group, set()).add(key)

    def _desired_row(self, key: str) -> tables.Endpoint | None:
        """Return a pod's row, if Cilium's agent has connected this very pod."""
        pod, found = self._pods.objects.get(key), self._endpoints.objects.get(key)
        namespace, _, name = key.partition("/")
        if not (pod and found and found.id and (found.ipv4 or found.ipv6)) or found.digest or found.pod_uid != pod.uid:
            return None
        member = self._members.objects.get(pod.node)
        if not (member and member.runs_cilium and namespace in self._namespaces.objects):
            return None
        where = pod.node, EndpointId(found.id), Identity(0), found.ipv4, found.ipv6
        return tables.Endpoint(
            *where, namespace, name, pod.named_ports, owner=pod.owner, is_on_cilium=True, probe_ports=pod.probe_ports
        )

    def _labels_of(self, key: str) -> Labels:
        pod, namespace = self._pods.objects[key], key.partition("/")[0]
        of_namespace = dict(self._namespaces.objects[namespace].labels)
        of_namespace.pop(NAME_OF_NAMESPACE, None)
        return security_labels(namespace, dict(pod.labels), of_namespace, pod.service_account)
