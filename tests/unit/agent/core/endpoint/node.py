"""An in-memory node for endpoint lifecycle tests, whose fakes record calls and fail on demand."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec

from cilia.contracts.agent import CreateEndpoint
from cilia.contracts.identity_service import Published
from cilia.contracts.ids import EndpointId, Identity, Incarnation, NodeName, Revision
from cilia.contracts.tables import Endpoint
from cilia.runtime.concurrency.notify import AsyncSignal, Broadcast
from cilia.runtime.diagnostics.recent import LastEvent
from services.agent.base.errors import RecordWriteFailed
from services.agent.core.endpoint.lifecycle import EndpointLifecycle
from services.agent.core.endpoint.parts import LifecycleDeps
from services.agent.core.endpoint.publication import row_of
from services.agent.core.endpoint.records import RecordCounters
from services.agent.core.endpoint.republication import Republisher
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.core.endpoint.subsystem import restore
from services.agent.core.endpoint.veth import PodLink
from services.agent.core.node.pool import ANY_ADDRESS, Addresses, AddressPool, AddressRequest

NETNS = "/proc/self/ns/net"
"""A network namespace that is always there."""
NODE = NodeName("node1")
BLOCK = "10.1.0.0/28"
WEB, DB = Identity(300), Identity(301)


class FakeKernel:
    """Links, cilia_endpoints, the ipcache and policy of a node.

    Attributes:
        fail: Step (``link``, ``table``, ``policy``, ``publish``) -> the error it raises.
        slow: Step -> seconds that it takes.
        journal: What happened, in order.
    """

    def __init__(self) -> None:
        self.fail: dict[str, BaseException] = {}
        self.slow: dict[str, float] = {}
        self.journal: list[str] = []
        self.links: dict[str, int] = {}
        self.table: dict[int, tuple[Identity, int, bool]] = {}
        self.ipcache: dict[int, Identity] = {}
        self.policies: dict[Identity, bool] = {}
        """Identity that is wanted here -> its policy is in force."""
        self.realises = True
        """Policy comes into force when it is waited for."""

    async def do(self, step: str, detail: object = "") -> None:
        self.journal.append(f"{step} {detail}".strip())
        if step in self.slow:
            await asyncio.sleep(self.slow[step])
        if step in self.fail:
            raise self.fail[step]

    # links

    async def connect(self, link: PodLink) -> int:
        await self.do("link", link.host_interface)
        self.links[link.host_interface] = 100 + len(self.journal)
        return self.links[link.host_interface]

    async def disconnect(self, host_interface: str) -> None:
        await self.do("unlink", host_interface)
        self.links.pop(host_interface, None)

    async def ifindex(self, interface: str) -> int:
        return self.links.get(interface, 0)

    # cilia_endpoints and the ipcache

    @property
    def entries(self) -> Mapping[int, object]:
        return {address: SimpleNamespace(identity=entry[0]) for address, entry in self.table.items()}

    def put_pod(self, pod: Pod, slot: int) -> None:
        if "table" in self.fail:
            raise self.fail["table"]
        self.journal.append(f"enter {pod.name}")
        for address in pod.address_ints:
            self.table[address] = (pod.identity, slot, pod.audit)

    def remove(self, address: int, /) -> None:
        self.journal.append("leave")
        self.table.pop(address, None)

    def set_local(self, addresses: Iterable[int], identity: Identity | None) -> None:
        for address in addresses:
            if identity is None:
                self.ipcache.pop(address, None)
            else:
                self.ipcache[address] = identity

    # policy

    def ensure(self, identity: Identity) -> int:
        self.policies.setdefault(identity, False)
        return int(identity) - 200

    def set_isolation(self, identity: Identity, *, is_required: bool) -> None: ...

    def release(self, identity: Identity) -> None:
        self.policies.pop(identity, None)

    def is_enforced(self, identity: Identity) -> bool:
        return self.policies.get(identity, False)

    async def wait_realised(self, identity: Identity, revision: Revision) -> None:
        await self.do("policy", f"{identity}@{revision}")
        if not self.realises:
            await asyncio.Event().wait()
        self.policies[identity] = True


class FakeServices:
    """The identity and ipam services as endpoints' lives know them."""

    def __init__(self, kernel: FakeKernel, pool: AddressPool) -> None:
        self._kernel = kernel
        self._pool = pool
        self.rows: dict[EndpointId, Endpoint] = {}
        self.unaware: dict[Identity, tuple[NodeName, ...]] = {}
        self.identities: dict[tuple[str, ...], Identity] = {}
        self.current = Incarnation(7)
        self.mirror_revision = 1000
        self.mirrored = Broadcast()
        self.registered = asyncio.Event()
        self.registered.set()
        self.last_error = "ipam doesn't answer"
        self.withdrawn: list[tuple[EndpointId, Callable[[], None], asyncio.Event]] = []
        self.withdraws = True

    async def incarnation(self) -> Incarnation:
        await self.registered.wait()
        return self.current

    async def addresses(self, wish: AddressRequest = ANY_ADDRESS, /) -> Addresses:
        return self._pool.allocate(wish)

    async def wait_propagated(self, pod: Pod, revision: Revision, *, seconds: float) -> None:
        await self._kernel.do("known", f"{pod.identity}@{revision}")

    def forget_propagation(self, identity: Identity) -> None:
        self.unaware.pop(identity, None)

    async def publish(self, pod: Pod, incarnation: Incarnation) -> Published:
        await self._kernel.do("publish", f"{pod.name} for {incarnation}")
        identity = self.identities.setdefault(pod.labels, Identity(300 + len(self.identities)))
        row = msgspec.structs.replace(row_of(NODE, pod), identity=identity)
        self.rows[pod.id] = row
        return Published(row, Revision(10 + len(self.rows)))

    async def wait_for_rows(self, revision: Revision) -> Mapping[EndpointId, Endpoint]:
        """Return the rows as the node's mirror has them, once it is that far."""
        await self.mirrored.wait_until(lambda: self.mirror_revision >= revision)
        return dict(self.rows)

    async def wait_newer(self, revision: Revision) -> Revision:
        """Wait until the node's mirror has gone on."""
        await self.mirrored.wait_until(lambda: self.mirror_revision > revision)
        return Revision(self.mirror_revision)

    def change(self, endpoint: EndpointId, row: Endpoint | None) -> None:
        """Write a row, or remove one, as a late request does."""
        self.rows.pop(endpoint, None)
        if row is not None:
            self.rows[endpoint] = row
        self.mirror_revision += 1
        self.mirrored.notify()

    def withdraw(self, endpoint: EndpointId, finished: Callable[[], None]) -> asyncio.Event:
        self._kernel.journal.append(f"withdraw {endpoint}")
        done = asyncio.Event()
        self.withdrawn.append((endpoint, finished, done))
        if self.withdraws:
            self.answer_withdrawals()
        return done

    def answer_withdrawals(self) -> None:
        for endpoint, finished, done in self.withdrawn:
            self.rows.pop(endpoint, None)
            finished()
            done.set()
        self.withdrawn.clear()


class FakeHolds:
    """Holds that every node confirms immediately."""

    def __init__(self):
        self.held = set()
        self.confirming_pod = AsyncSignal()

    def begin(self, pod, revision):
        self.held.add(pod.id)

    def resume(self, pod):
        self.held.add(pod.id)

    async def confirm(self, pod, revision, previous=None):
        self.held.discard(pod.id)

    def forget(self, pod):
        self.held.discard(pod.id)

    def is_held_for_all(self, endpoint):
        return endpoint in self.held

    def awaited_nodes(self, endpoint):
        return ()

    def __len__(self):
        return len(self.held)

    async def run(self):
        await asyncio.Event().wait()

    def close(self): ...


class MemoryRecords:
    """Records that outlive an agent, and a disk that may be full."""

    def __init__(self) -> None:
        self.pods: dict[EndpointId, Pod] = {}
        self.lost: set[EndpointId] = set()
        self.is_full = False
        self.pending, self.last_error, self.counters = 0, "", RecordCounters()
        self.last_damage = LastEvent()

    def save(self, pod: Pod) -> None:
        if self.is_full and pod.id not in self.pods:
            raise RecordWriteFailed(Path("state"), OSError(28, "No space left on device"))
        self.pods[pod.id] = pod

    async def run(self) -> None:
        await asyncio.Event().wait()

    def remove(self, endpoint: EndpointId) -> None:
        self.pods.pop(endpoint, None)


class Node:
    """A node whose agent may be started again over the same kernel and records."""

    def __init__(self) -> None:
        self.kernel, self.records = FakeKernel(), MemoryRecords()
        self.released: Mapping[str, float] = {}
        self.start()

    def start(self, *blocks: str) -> None:
        """Start an agent over what a former one left."""
        self.pool = AddressPool([4], released=self.released, save=self._save_releases)
        self.pool.set_blocks(blocks or (BLOCK,))
        self.services = FakeServices(self.kernel, self.pool)
        self.endpoints = Endpoints(self.records.pods.values())
        self.renewed: list[int] = []
        self.purged: list[int] = []
        self.holds = FakeHolds()
        self.parts = LifecycleDeps(
            endpoints=self.endpoints,
            records=self.records,
            pool=self.pool,
            links=self.kernel,
            table=self.kernel,
            ipcache=self.kernel,
            policy=self.kernel,
            publisher=self.services,
            holds=self.holds,
            registrar=self.services,
            renew_flows=self.renewed.append,
            purge_flows=self.purged.append,
            mtu_bytes=lambda: 1450,
        )
        self.lifecycle = EndpointLifecycle(self.parts)
        self.republication = Republisher(self.parts, self.lifecycle, self.services, NODE)
        self.unaware = self.services.unaware.get

    def _save_releases(self, released: Mapping[str, float]) -> None:
        self.released = dict(released)

    async def restore(self) -> None:
        await restore(self.parts, self.lifecycle)

    async def create(self, name: str = "web", **fields: Any) -> Pod:
        return await self.lifecycle.create(request(name, **fields))

    def is_clean(self) -> bool:
        """Tell whether nothing is left of any pod, in the kernel, on disk and in the cluster."""
        kernel = self.kernel.links or self.kernel.table or self.kernel.ipcache or self.kernel.policies or self.holds
        return not (kernel or self.records.pods or len(self.endpoints) or self.services.rows or self.pool.used)


def request(name: str = "web", **fields: Any) -> CreateEndpoint:
    given = {"namespace": "default", "name": name, "netns": NETNS, "labels": {"app": name}, **fields}
    return CreateEndpoint(**given)
