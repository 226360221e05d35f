"""The connections and watches that the manager's loops share."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from typing import Any, Final, TypeVar

import msgspec

from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore.errors import KvstoreError
from services.kubernetes.api.client import Client, Request
from services.kubernetes.api.errors import NotFound
from services.kubernetes.api.objects import Part
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import DEPLOYMENTS, NODES, PODS, Resource
from services.kubernetes.api.scheduling import Node
from services.kubernetes.manager.config import Config
from services.kubernetes.manager.objects import (
    CILIA_SELECTOR,
    COMPONENT_LABEL,
    REPLICA_SETS,
    RESCUE_COMPONENT,
    SERVER_DEPLOYMENT,
    Deployment,
    Pod,
    ReplicaSet,
)
from services.kubernetes.manager.record import RecordStore

log = logging.getLogger(__name__)

T = TypeVar("T")

RETRY_SECONDS: Final = 1.0
PAUSE_SECONDS: Final = 0.2
"""Minimum time between two passes of a loop."""
_CONTROL_PLANE: Final = f"{CILIA_SELECTOR},{COMPONENT_LABEL} notin (agent,bgp,cleanup,dns,proxy)"


class Context:
    """The state of every manager."""

    def __init__(self, client: Client, config: Config) -> None:
        self.client, self.config = client, config
        self.records = RecordStore(client, config)
        self.pods = self.reflect(PODS, Pod, _CONTROL_PLANE)
        self.emptied_epoch = ""
        """An epoch whose etcd runs, but has lost its keys."""

    def reflect(self, resource: Resource, kind: type[T], selector: str) -> Reflector[T]:
        """Return a watch of the objects in Cilia's namespace that a label selector matches."""
        return Reflector(self.client, resource, msgspec.json.Decoder(kind).decode, only=self.key(""), labels=selector)

    def key(self, name: str) -> str:
        """Return the key of an object in Cilia's namespace."""
        return f"{self.config.namespace}/{name}"

    def pod(self, name: str) -> Pod | None:
        """Return a pod of the control plane."""
        return self.pods.objects.get(self.key(name))

    @property
    def servers(self) -> list[Pod]:
        """The pods that run etcd and NATS, or soon will."""
        pods = self.pods.objects.values()
        return [each for each in pods if each.component in ("server", RESCUE_COMPONENT) and not each.has_ended]

    async def delete_pod(self, pod: Pod, reason: str) -> None:
        """Delete a pod, unless it is terminating already."""
        if not pod.metadata.deletion_timestamp:
            with suppress(NotFound):
                await self.client.call(Request("DELETE", PODS.path(self.key(pod.metadata.name))), Part)
                log.info("deleted the pod %s, because %s", pod.metadata.name, reason)


class Inventory:
    """The watches that only the leader has."""

    def __init__(self, context: Context) -> None:
        self.nodes = Reflector(context.client, NODES, msgspec.json.Decoder(Node).decode)
        self.deployments = context.reflect(DEPLOYMENTS, Deployment, CILIA_SELECTOR)
        self.replica_sets = context.reflect(REPLICA_SETS, ReplicaSet, CILIA_SELECTOR)
        self._server_key = context.key(SERVER_DEPLOYMENT)

    @property
    def server_deployment(self) -> Deployment | None:
        """The Deployment of the server pods; None while Cilia is being removed."""
        found = self.deployments.objects.get(self._server_key)
        return found if found and not found.metadata.deletion_timestamp else None

    def is_reachable(self, name: str, address: str = "") -> bool:
        """Return True if a Node exists, its kubelet reports, and it still has the given address."""
        node = self.nodes.objects.get(name)
        return node is not None and not node.is_unreachable and (not address or node.has_address(address))

    def node_at(self, address: str) -> str:
        """Return the name of the Node with an address, preferably of a reachable one."""
        names = (name for name, node in self.nodes.objects.items() if node.has_address(address))
        return max(names, key=self.is_reachable, default="")


async def reconcile(
    purpose: str, step: Callable[[], Awaitable[None]], seconds: float, *watches: Reflector[Any]
) -> None:
    """Run a step periodically, and after each change of the watches, until cancelled."""
    changed, last_error = Wakeup(), ""
    with ExitStack() as stack:
        for watch in watches:
            await watch.complete.wait()
            stack.enter_context(watch.subscribe(lambda _: changed.set(), from_now=True))
        while True:
            try:
                await step()
            except (KvstoreError, Unavailable, OSError) as error:
                if last_error != (last_error := str(error)):
                    log.warning("failed to %s, will retry: %s", purpose, error)
                await asyncio.sleep(RETRY_SECONDS)
            else:
                last_error = ""
                await asyncio.sleep(PAUSE_SECONDS)
                await changed.wait(seconds)
