"""The minimal interfaces that the endpoint lifecycle needs from the rest of the agent."""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from cilia.abi.structs import Endpoint as EndpointValue
from cilia.contracts.identity_service import Published
from cilia.contracts.ids import EndpointId, Identity, Incarnation, Revision
from services.agent.base.datapath.netlink.worker import Worker
from services.agent.base.errors import LinkFailed
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.core.endpoint.veth import PodLink, PodLinks
from services.agent.core.node.pool import ANY_ADDRESS, Addresses, AddressPool, AddressRequest


class Records(Protocol):
    """Records on disk (services.agent.core.endpoint.records)."""

    @property
    def lost(self) -> Collection[EndpointId]: ...

    def save(self, pod: Pod) -> None: ...

    def remove(self, endpoint: EndpointId) -> None: ...


class Links(Protocol):
    """Pods' links (services.agent.core.endpoint.veth), without blocking the loop."""

    async def connect(self, link: PodLink) -> int: ...

    async def disconnect(self, host_interface: str) -> None: ...

    async def ifindex(self, interface: str) -> int: ...


class EndpointTable(Protocol):
    """Map of pods by address (services.agent.core.endpoint.maps)."""

    @property
    def entries(self) -> Mapping[int, EndpointValue]: ...

    def put_pod(self, pod: Pod, slot: int) -> None: ...

    def remove(self, address: int, /) -> None: ...


class LocalAddresses(Protocol):
    """The part of the ipcache that holds local pods."""

    def set_local(self, addresses: Iterable[int], identity: Identity | None) -> None: ...


class Policy(Protocol):
    """Policy of local identities (services.agent.core.policy.reconciler)."""

    def ensure(self, identity: Identity) -> int: ...

    def release(self, identity: Identity) -> None: ...

    def is_enforced(self, identity: Identity) -> bool: ...

    async def wait_realised(self, identity: Identity, revision: Revision) -> None: ...


class Publisher(Protocol):
    """Rows of this node's endpoints (services.agent.core.endpoint.publication)."""

    async def publish(self, pod: Pod, incarnation: Incarnation) -> Published: ...

    async def publish_many(self, pods: Sequence[Pod], incarnation: Incarnation) -> Sequence[EndpointId] | None: ...

    async def wait_propagated(self, pod: Pod, revision: Revision, *, seconds: float) -> None: ...

    def forget_propagation(self, identity: Identity) -> None: ...

    def withdraw(self, endpoint: EndpointId, finished: Callable[[], None]) -> asyncio.Event: ...


class PodHolds(Protocol):
    """Traffic that waits until other nodes know a pod (services.agent.core.endpoint.holds)."""

    def begin(self, pod: Pod, revision: Revision) -> None: ...

    def resume(self, pod: Pod) -> None: ...

    async def confirm(self, pod: Pod, revision: Revision, previous: Pod | None = None) -> None: ...

    def forget(self, pod: Pod) -> None: ...


class Registrar(Protocol):
    """The node's membership and addresses (services.agent.core.node.registration)."""

    @property
    def last_error(self) -> str: ...

    async def incarnation(self) -> Incarnation: ...

    async def addresses(self, wish: AddressRequest = ANY_ADDRESS, /) -> Addresses: ...


@dataclass(frozen=True, slots=True)
class LifecycleDeps:
    """The dependencies of the endpoint lifecycle."""

    endpoints: Endpoints
    records: Records
    pool: AddressPool
    links: Links
    table: EndpointTable
    ipcache: LocalAddresses
    policy: Policy
    publisher: Publisher
    holds: PodHolds
    registrar: Registrar
    renew_flows: Callable[[int], None]
    """Makes the data plane re-evaluate the flows of an address."""
    purge_flows: Callable[[int], None]
    """Deletes the conntrack entries of an address."""
    mtu_bytes: Callable[[], int]
    """Returns the MTU of a new pod."""


class WorkerLinks:
    """Runs the blocking calls of PodLinks in its worker thread."""

    def __init__(self, links: PodLinks, worker: Worker) -> None:
        self._links = links
        self._worker = worker
        self._leaving: deque[str] = deque()

    async def connect(self, link: PodLink) -> int:
        """Connect a pod and return the index of the host's end."""
        return await self._worker.run(self._links.connect, link)

    async def disconnect(self, host_interface: str) -> None:
        """Delete a pod's link. Concurrent deletions are batched, so the kernel waits only once."""
        self._leaving.append(host_interface)
        await self._worker.run(self._disconnect_queued, host_interface)

    def _disconnect_queued(self, host_interface: str) -> None:
        leaving = []
        while self._leaving:
            leaving.append(self._leaving.popleft())
        if leaving:
            self._links.disconnect(*leaving)
        if self._links.ifindex(host_interface):  # it was in an earlier batch, which failed
            raise LinkFailed("removal", host_interface, "", "the device still exists")

    async def ifindex(self, interface: str) -> int:
        """Return the index of a device of the node, 0 if there is none."""
        return await self._worker.run(self._links.ifindex, interface)
