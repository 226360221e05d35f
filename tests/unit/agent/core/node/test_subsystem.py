"""Tests the order in which agent subsystems are notified of registration and node changes."""

from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, cast

import pytest
from msgspec.structs import replace

from cilia.abi import maps
from cilia.abi.enums import GatewayFamily
from cilia.bus import Bus
from cilia.contracts.ids import NodeName
from cilia.contracts.ipam import Registered, RegisterNode
from cilia.contracts.messages import Empty
from cilia.contracts.tables import Node, Pool
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.base.config import Config
from services.agent.base.datapath.drift.subsystem import DriftChecks
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.core.node import subsystem as module
from services.agent.core.node.pool import Addresses
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.node.tables import Tables
from tests.unit.agent.core.node.test_membership import answer
from tests.unit.agent.loops import running, until
from tests.unit.agent.maps import FakeObjects
from tests.unit.agent.tables import MirroredTable

N2 = NodeName("node2")
NODE2 = Node(N2, "192.0.2.2")


class FakeKernel:
    """Devices, maps, and threads that run everything at once."""

    def __init__(self) -> None:
        self.devices = NodeDevices(host=2, net=3, vxlan=4, uplinks=(5,), mtu_bytes=1450)
        self.fake_objects = FakeObjects()
        self.objects = self.fake_objects.loaded
        self.links = self.readers = self.host = self
        self.drift_checks = DriftChecks()

    async def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        return function(*arguments)


class FakeBus:
    """A bus whose ipam registers every node."""

    def __init__(self) -> None:
        self.connected, self.problem = True, ""
        self.subjects = self
        self.asked: list[str] = []

    def on_reconnect(self, _listener: Callable[[], None]) -> None:
        """Never call it."""

    call, call_node = Bus.call, Bus.call_node

    def request(self, *_: Any, **__: Any) -> Any:
        if _ and isinstance(_[0], str) and len(_) == 2:
            return ".".join(_)
        return self._answer(_[1])

    async def _answer(self, asked: Any) -> Registered | Empty:
        self.asked.append(type(asked).__name__)
        return answer() if isinstance(asked, RegisterNode) else Empty()


class Setting:
    """The subsystem over fakes, and what it told whom."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch, **settings: Any) -> None:
        self.kernel, self.bus = FakeKernel(), FakeBus()
        self.tables = {
            name: MirroredTable[Any, Any]() for name in ("nodes", "endpoints", "addresses", "prefixes", "pools")
        }
        self.told: list[str] = []
        resolved: MirroredTable[Any, Any] = MirroredTable(every=False)
        subscribed = Tables(resolved=resolved.subscriber, **{k: v.subscriber for k, v in self.tables.items()})
        monkeypatch.setattr(Tables, "subscribe", lambda *_: subscribed)
        monkeypatch.setattr(module, "set_gateways", lambda device, of: self.told.append(f"{device} has {of}"))
        config = Config(node=NodeName("node1"), ipv4="192.0.2.1", state_directory=str(directory), **settings)
        self.tables["pools"].commit({"default": Pool("10.1.0.0/16", 28)})
        self.subsystem = NodeSubsystem(config, cast(Kernel, self.kernel), cast(Any, self.bus))


@pytest.fixture
def setting(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Setting:
    return Setting(tmp_path, monkeypatch)


async def test_gateway_ip_is_programmed_before_agent_subsystems_learn_of_registration(setting: Setting) -> None:
    gateways = setting.kernel.fake_objects.map(maps.GATEWAYS)

    def hear(name: str) -> Callable[[Addresses], None]:
        return lambda heard: setting.told.append(f"{name}: {heard.ipv4}, {len(gateways.held)} in the map")

    setting.subsystem.registered.subscribe(hear("first"))
    setting.subsystem.registered.subscribe(hear("second"))
    async with running(setting.subsystem.registration.run):
        await until(lambda: len(setting.told) == 3)
    assert setting.told == [
        "2 has ['10.1.0.1']",
        "first: 10.1.0.1, 1 in the map",
        "second: 10.1.0.1, 1 in the map",
    ]
    assert gateways.held == {GatewayFamily.IPV4: pack_ip(ip_to_int("10.1.0.1"))}


async def test_agent_status_shows_node_registration_state(setting: Setting) -> None:
    (before,) = setting.subsystem.statuses()
    assert (before.name, before.pending, before.last_error) == ("registration", 1, "not registered yet")
    async with running(setting.subsystem.registration.run):
        await setting.subsystem.registration.incarnation()
    (after,) = setting.subsystem.statuses()
    assert (after.pending, after.last_error) == (0, "")


def test_nats_outage_is_reported_alongside_registration_error(setting: Setting) -> None:
    assert [*setting.subsystem.errors()] == ["", "not registered yet", ""]
    setting.bus.problem = "not connected to NATS: timed out"
    assert next(iter(setting.subsystem.errors())) == "not connected to NATS: timed out"


async def test_node_changes_reach_every_subscriber_in_order(setting: Setting) -> None:
    heard: list[tuple[str, list[NodeName], list[NodeName]]] = []

    def feed(name: str) -> Callable[[Mapping[NodeName, Node], Iterable[NodeName]], None]:
        return lambda upserts, removes: heard.append((name, list(upserts), list(removes)))

    setting.subsystem.nodes_changed.subscribe(feed("ipcache"))
    setting.subsystem.nodes_changed.subscribe(feed("routes"))
    async with running(setting.subsystem.loops()["nodes"]):
        setting.tables["nodes"].commit({N2: NODE2})
        setting.tables["nodes"].commit({}, [N2], sequence=2)
        await until(lambda: len(heard) == 4)
    assert heard == [
        ("ipcache", [N2], []),
        ("routes", [N2], []),
        ("ipcache", [], [N2]),
        ("routes", [], [N2]),
    ]


async def test_other_nodes_keep_pod_addresses_only_while_the_own_row_says_so_too(setting: Setting) -> None:
    own, seen = Node(NodeName("node1"), "192.0.2.1"), dict[NodeName, Node]()
    setting.subsystem.nodes_changed.subscribe(lambda upserts, _: seen.update(upserts))
    async with running(setting.subsystem.loops()["nodes"]):
        setting.tables["nodes"].commit({N2: replace(NODE2, keeps_pod_addresses=True)})
        for sequence, keeps in enumerate((False, True, False), 2):
            row = replace(own, keeps_pod_addresses=keeps)
            setting.tables["nodes"].commit({own.name: row}, sequence=sequence)
            await until(lambda row=row: seen.get(own.name) == row)
            assert seen[N2].keeps_pod_addresses == keeps


async def test_node_registers_again_while_its_row_lacks_a_flag_that_an_older_ipam_dropped(
    setting: Setting, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "RENEW_SECONDS", 0.01)
    loops, own = setting.subsystem.loops(), Node(NodeName("node1"), "192.0.2.1")
    async with running(loops["nodes"]), running(loops["registration renewal"]):
        setting.tables["nodes"].commit({own.name: own})
        async with running(loops["registration"]):
            await until(lambda: setting.bus.asked.count("RegisterNode") >= 3)


def test_agent_runs_separate_sync_loop_for_each_cluster_state_table(setting: Setting) -> None:
    loops = setting.subsystem.loops()
    tables = {f"table {name}" for name in ("nodes", "endpoints", "addresses", "resolved", "prefixes", "pools")}
    others = {"nodes", "pools", "registration", "envoy presence", "blocks", "spare blocks", "pod changes"}
    others.add("registration renewal")
    assert loops.keys() == tables | others


async def test_drift_check_repairs_gateway_map(setting: Setting) -> None:
    setting.subsystem.gateways.write({ip_to_int("10.1.0.1")})
    (look,) = setting.kernel.drift_checks.groups["address"].checks.values()
    assert [drift.differences for drift in await look()] == [()]
    setting.kernel.fake_objects.map(maps.GATEWAYS).held[GatewayFamily.IPV4] = pack_ip(ip_to_int("10.9.9.9"))
    (drift,) = await look()
    assert drift.differences == ("gateway was 10.9.9.9, not 10.1.0.1",)
    assert setting.kernel.fake_objects.map(maps.GATEWAYS).held == {GatewayFamily.IPV4: pack_ip(ip_to_int("10.1.0.1"))}


@pytest.mark.parametrize("row", [None, Node(NodeName("node1"), "192.0.2.1", pod_cidrs=("10.9.0.0/28",))])
async def test_node_reregisters_when_its_control_plane_record_changes(setting: Setting, row: Node | None) -> None:
    own = NodeName("node1")
    async with running(setting.subsystem.registration.run, setting.subsystem.loops()["nodes"]):
        await setting.subsystem.registration.incarnation()
        as_it_is = Node(own, "192.0.2.1", pod_cidrs=setting.subsystem.pool.blocks)
        setting.tables["nodes"].commit({own: as_it_is})
        setting.tables["nodes"].commit({N2: NODE2}, sequence=2)
        await until(lambda: setting.bus.asked.count("Heartbeat") == 1)
        assert setting.bus.asked.count("RegisterNode") == 1
        setting.tables["nodes"].commit({own: row} if row else {}, [] if row else [own], sequence=3)
        await until(lambda: setting.bus.asked.count("RegisterNode") == 2)


async def test_agent_subsystems_get_node_registration_revision_before_pod_creation_resumes(setting: Setting) -> None:
    heard: list[tuple[int, bool]] = []
    subsystem = setting.subsystem
    subsystem.comparison_due.subscribe(lambda revision: heard.append((revision, subsystem.registration.is_registered)))
    async with running(subsystem.registration.run):
        await subsystem.registration.incarnation()
    assert heard == [(answer().revision, False)]


def test_a_restarted_agent_does_not_reuse_the_address_that_was_just_freed(
    setting: Setting, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    setting.subsystem.pool.set_blocks(["10.1.0.0/28"])
    setting.subsystem.pool.release(freed := setting.subsystem.pool.allocate())
    restarted = Setting(tmp_path, monkeypatch).subsystem.pool
    restarted.set_blocks(["10.1.0.0/28"])
    assert restarted.allocate() != freed
