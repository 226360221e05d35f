"""The endpoint subsystem over fakes: its statuses, and its reaction to a registration."""

import asyncio
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from msgspec.structs import replace

from cilia.abi import maps
from cilia.contracts.agent import EndpointReference
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.runtime.concurrency.notify import Signal
from cilia.runtime.diagnostics.metrics import Metrics
from services.agent.base.address import ip_to_int
from services.agent.base.config import Config
from services.agent.base.datapath.netlink.worker import open_worker
from services.agent.base.errors import LinkFailed
from services.agent.core.endpoint.parts import WorkerLinks
from services.agent.core.endpoint.stages import desired_link
from services.agent.core.endpoint.subsystem import EndpointSubsystem, PodStore
from services.agent.core.endpoint.veth import PodLink, PodLinks
from services.agent.core.node.pool import Addresses
from tests.fakes.clock import in_fake_time, settle
from tests.unit.agent.core.endpoint.node import WEB, Node, request
from tests.unit.agent.core.endpoint.test_store import pod
from tests.unit.agent.maps import FakeObjects


class FakeRows:
    pending = 0

    async def run(self) -> None:
        await asyncio.Event().wait()


class Closable:
    """Link or map that says whether it was closed."""

    def __init__(self) -> None:
        self.closed = False

    def close(self) -> None:
        self.closed = True


class FakeWatch(Closable):
    async def run(self) -> None:
        await asyncio.Event().wait()

    watch_host_ends = run


class Setting:
    """A subsystem over a node in memory."""

    def __init__(self) -> None:
        self.node, self.rows = Node(), FakeRows()
        self.links, self.table, self.watch = Closable(), Closable(), FakeWatch()
        node = self.node
        store = cast(PodStore, node)  # only its endpoints are asked for
        kernel = cast(Any, self.node.kernel)
        links, rows, table = cast(Any, self.links), cast(Any, self.rows), cast(Any, self.table)
        watch = cast(Any, self.watch)
        self.subsystem = EndpointSubsystem(
            store, kernel, node.lifecycle, links, rows, table, node.republication, watch, node.holds
        )


def configured(directory: Path) -> Config:
    return Config(node=NodeName("node1"), ipv4="192.0.2.1", state_directory=str(directory))


@in_fake_time
async def test_endpoints_count_as_ready_from_policy_enforcement_until_deletion() -> None:
    setting = Setting()
    await setting.subsystem.lifecycle.create(request("web"))
    await setting.subsystem.lifecycle.create(request("db"))
    assert setting.subsystem.count_ready() == 2
    setting.node.kernel.policies[WEB] = False
    assert setting.subsystem.count_ready() == 1
    setting.node.services.withdraws = False
    await setting.subsystem.lifecycle.delete(EndpointReference(namespace="default", name="db"))
    assert (setting.subsystem.count_ready(), len(setting.subsystem.endpoints)) == (0, 2)


@in_fake_time
async def test_node_registration_republishes_missing_endpoints() -> None:
    setting = Setting()
    await setting.subsystem.lifecycle.create(request("web"))
    setting.node.services.rows.clear()
    setting.node.republication.compare(Revision(2))
    before, _ = setting.subsystem.statuses()
    publishing = asyncio.create_task(setting.subsystem.loops()["publications"]())
    await settle()
    after, _ = setting.subsystem.statuses()
    assert (before.name, before.desired, before.pending, after.pending) == ("rows", 1, 1, 0)
    assert len(setting.node.services.rows) == 1
    publishing.cancel()


@in_fake_time
async def test_agent_status_counts_pending_endpoint_deregistrations() -> None:
    setting = Setting()
    setting.rows.pending = 3
    assert [status.pending for status in setting.subsystem.statuses()] == [3, 0]


@in_fake_time
async def test_endpoint_count_is_exported_as_metric() -> None:
    setting, metrics = Setting(), Metrics()
    setting.subsystem.register_metrics(metrics)
    await setting.subsystem.lifecycle.create(request("web"))
    assert "cilium_endpoint 1.0" in metrics.prometheus().decode()
    [states] = [family.numbers for family in metrics.collect() if family.name == "cilium_endpoint_state"]
    assert [labels for labels, count in states if count] == [{"endpoint_state": "ready"}]


def test_endpoint_manager_shutdown_closes_sockets_and_bpf_map() -> None:
    setting = Setting()
    setting.subsystem.close()
    assert setting.links.closed
    assert setting.table.closed
    assert setting.watch.closed


class FailingNode:
    """Kernel, node, ipcache and policy of an agent that can't bring a pod back."""

    def __init__(self) -> None:
        self.objects, self.opened, self.mtu_bytes = FakeObjects(), Closable(), 1450
        self.bus = self.pool = self.registration = self.gateways = self.reconciler = self.revisions = self
        self.tables = SimpleNamespace(endpoints=None, nodes=None)
        self.pools_changed = Signal[object]()
        self.kernel = SimpleNamespace(links=self, readers=self, devices=self, blocks=None, objects=self.objects.loaded)
        self.kernel.monitor = lambda *_: Closable()

    async def run(self, function: Callable[..., Any], *_: Any) -> Any:
        return self.opened if function is PodLinks else pod(7).ifindex

    def write(self, _gateways: set[int]) -> None: ...

    def invalidate_verdicts(self) -> None: ...

    async def wait_revision(self, _revision: int) -> None: ...

    def purge(self, _address: int) -> None: ...

    def set_isolation(self, _identity: int, *, is_required: bool) -> None: ...

    def set_pod_gateways(self, _gateways: set[int]) -> None: ...

    def claim(self, _addresses: Addresses) -> None:
        raise OSError(28, "no room")


async def test_failed_endpoint_restore_closes_sockets_and_bpf_map(tmp_path: Path) -> None:
    config, node = configured(tmp_path), FailingNode()
    PodStore(config).records.save(pod(7))
    store, rest = PodStore(config), cast(Any, node)
    with pytest.raises(OSError, match="no room"):
        await EndpointSubsystem.open(config, cast(Any, node.kernel), store, rest, rest, rest, rest)
    assert node.opened.closed
    assert node.objects.map(maps.ENDPOINTS).closed == 2


def test_endpoint_store_loads_records_of_previous_agent(tmp_path: Path) -> None:
    first = PodStore(configured(tmp_path))
    assert (len(first.endpoints), first.gateways()) == (0, set())
    first.records.save(pod(7))
    first.records.save(replace(pod(8, "db"), ipv6="fd00:1::2", gateway_ipv6="fd00:1::1"))
    second = PodStore(configured(tmp_path))
    assert [each.id for each in second.endpoints] == [7, 8]
    assert second.gateways() == {ip_to_int("10.1.0.1"), ip_to_int("fd00:1::1")}
    assert (second.count({Identity(300)}), second.count({Identity(1)})) == (2, 0)


class NamedLinks:
    """Links by name, and what was asked of them.

    Attributes:
        stays: Link that the kernel keeps.
    """

    def __init__(self) -> None:
        self.asked: list[tuple[object, ...]] = []
        self.stays = ""

    def connect(self, link: PodLink) -> int:
        self.asked.append(("connect", link.host_interface))
        return 11

    def disconnect(self, *names: str) -> None:
        self.asked.append(("disconnect", *names))

    def ifindex(self, interface: str) -> int:
        return 11 if interface == self.stays else 0


async def test_veths_are_created_in_worker_thread_and_deleted_in_batches() -> None:
    named = NamedLinks()
    async with open_worker("links") as worker:
        links = WorkerLinks(cast(PodLinks, named), worker)
        assert await links.connect(desired_link(pod(7), 1450)) == 11
        blocked = asyncio.create_task(worker.run(time.sleep, 0.05))
        await asyncio.sleep(0)
        await asyncio.gather(*map(links.disconnect, ("lxc7", "lxc8", "lxc9")))
        await blocked
        assert named.asked == [("connect", "lxc7"), ("disconnect", "lxc7", "lxc8", "lxc9")]
        named.stays = "lxc8"
        told = await asyncio.gather(*map(links.disconnect, ("lxc7", "lxc8")), return_exceptions=True)
        assert [type(each) for each in told] == [type(None), LinkFailed]
        assert await links.ifindex("lxc8") == 11
