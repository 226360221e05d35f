"""Tests that the ipcache follows nodes, pods and prefixes, in an order that keeps
verdicts correct.
"""

import asyncio
from collections.abc import Mapping

import pytest

from cilia.contracts.identities import Reserved
from cilia.contracts.ids import REVISIONS, EndpointId, Identity, NodeName, Revision
from cilia.contracts.tables import Node, PodAddresses, PodKey, PrefixRow, owner_number
from services.agent.base.address import Prefix, ip_to_int, ipv4_to_int, prefix
from services.agent.base.reconcile import reconciler as loop
from services.agent.core.ipcache import reconciler as module
from services.agent.core.ipcache.desired import WORLD_LOCATIONS, Ipcache
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.reconciler import EnforcedPolicy, IpcacheReconciler, IpcacheSources
from tests.unit.agent.core.ipcache.table import FakeIpcacheMap
from tests.unit.agent.loops import running, until
from tests.unit.agent.tables import MirroredTable, turns

ME, A = NodeName("me"), NodeName("a")
POD = Prefix(ip_to_int("10.1.0.9"))
REMOTE_POD = Prefix(ip_to_int("10.2.0.9"))
OFFICE = "203.0.113.0/24"
WEB, DB, OFFICE_ID = Identity(300), Identity(301), Identity(16777217)
NODE_A = Node(A, "192.0.2.2", pod_cidrs=("10.2.0.0/24",))
ROW = PodAddresses("10.2.0.9")
KEY = PodKey(DB, A, EndpointId(1))


class Agent:
    """The reconciler over tables of a test, and policy that is in force when the test says so."""

    def __init__(self, table: FakeIpcacheMap | None = None) -> None:
        self.nodes: MirroredTable[NodeName, Node] = MirroredTable()
        self.prefixes: MirroredTable[str, PrefixRow] = MirroredTable()
        self.table = table or FakeIpcacheMap(WORLD_LOCATIONS)
        self.ipcache = Ipcache(ME, "192.0.2.1")
        self.now = 0.0
        self.reached = asyncio.Event()
        self.reached.set()
        self.waited: list[Revision] = []
        self.inherited: dict[Identity, Identity] = {}
        self.reconciler = IpcacheReconciler(
            self.ipcache,
            self.table,
            IpcacheSources(self.nodes.subscriber, self.prefixes.subscriber),
            EnforcedPolicy(self.wait_reached, self.inherit),
            clock=lambda: self.now,
        )

    async def wait_reached(self, revision: Revision) -> None:
        self.waited.append(revision)
        await self.reached.wait()

    def inherit(self, heirs: Mapping[Identity, Identity]) -> None:
        self.inherited.update(heirs)

    def identity(self, where: Prefix) -> int | None:
        found = self.table.kernel.get(where)
        return found and found.identity


@pytest.fixture(autouse=True)
def no_linger(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loop, "PRUNE_DELAY_SECONDS", 0.0)


def test_local_pod_ipcache_entry_is_written_synchronously() -> None:
    agent = Agent()
    agent.reconciler.set_local([POD.address], WEB)
    assert agent.identity(POD) == WEB
    agent.reconciler.set_local([POD.address], None)
    assert agent.identity(POD) is None


def test_local_pod_is_written_to_ipcache_ahead_of_queued_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    agent = Agent()
    agent.reconciler._batch = 2
    agent.nodes.commit({A: NODE_A})
    agent.ipcache.feed_nodes({A: NODE_A}, ())
    for last in range(50):
        agent.ipcache.feed_pods({PodKey(DB, A, EndpointId(last)): PodAddresses(f"10.2.0.{last}")}, ())
    agent.reconciler.set_local([POD.address], WEB)
    assert agent.identity(POD) == WEB
    assert agent.table.written == [{POD: Location(WEB)}]


async def test_remote_pods_are_written_to_ipcache_once_their_node_is_known() -> None:
    agent = Agent()
    async with running(agent.reconciler.run):
        await agent.reconciler.put_pods({KEY: ROW})
        assert agent.identity(REMOTE_POD) is None
        agent.reconciler.feed_nodes({A: NODE_A}, ())
        await until(lambda: agent.identity(REMOTE_POD) == DB)
    assert agent.table.kernel[REMOTE_POD] == Location(DB, ipv4_to_int("192.0.2.2"), owner=owner_number(A, KEY.id))


async def test_existing_ipcache_entries_are_kept_until_initial_sync() -> None:
    stale = Prefix(ip_to_int("10.9.9.9"))
    held = {**WORLD_LOCATIONS, POD: Location(WEB), stale: Location(DB), Prefix(ip_to_int("192.0.2.1")): Location(1)}
    agent = Agent(FakeIpcacheMap(held))
    reconciler = agent.reconciler
    async with running(reconciler.run, reconciler.prune, reconciler.watch_prefixes):
        reconciler.set_local([POD.address], WEB)
        agent.nodes.commit()
        await turns()
        assert agent.table.written == []
        agent.prefixes.commit(sequence=7)
        await until(lambda: stale not in agent.table.kernel)
    assert agent.table.written == [{stale: None}]
    assert Revision(7) in agent.waited


async def test_ipcache_is_not_pruned_while_policy_lags_behind_cidr_identities() -> None:
    stale = Prefix(ip_to_int("10.9.9.9"))
    agent = Agent(FakeIpcacheMap({stale: Location(DB)}))
    agent.reached.clear()
    for table in (agent.nodes, agent.prefixes):
        table.commit()
    async with running(agent.reconciler.run, agent.reconciler.prune):
        await turns()
        assert stale in agent.table.kernel
        agent.reached.set()
        await until(lambda: stale not in agent.table.kernel)


async def test_cidr_ipcache_entry_waits_for_policy_but_is_removed_immediately() -> None:
    agent = Agent()
    async with running(agent.reconciler.run, agent.reconciler.watch_prefixes):
        agent.reached.clear()
        agent.prefixes.commit({OFFICE: PrefixRow(OFFICE_ID)}, sequence=5)
        await turns()
        assert (agent.waited, agent.identity(prefix(OFFICE))) == ([Revision(5)], None)
        agent.reached.set()
        await until(lambda: agent.identity(prefix(OFFICE)) == OFFICE_ID)
        agent.reached.clear()
        agent.prefixes.commit({}, [OFFICE], sequence=6)
        await until(lambda: agent.identity(prefix(OFFICE)) is None)


async def test_wait_for_cidrs_ends_when_they_are_in_ipcache_map() -> None:
    agent = Agent()
    waiting = asyncio.create_task(agent.reconciler.wait_prefixes([OFFICE]))
    async with running(agent.reconciler.run, agent.reconciler.watch_prefixes):
        await turns()
        assert not waiting.done()
        agent.prefixes.commit({OFFICE: PrefixRow(OFFICE_ID)})
        async with asyncio.timeout(30):
            await waiting
    assert agent.identity(prefix(OFFICE)) == OFFICE_ID


async def test_wait_for_cidrs_continues_while_ipcache_map_is_full() -> None:
    agent = Agent(FakeIpcacheMap({**WORLD_LOCATIONS, Prefix(ip_to_int("192.0.2.1")): Location(1)}, capacity=3))
    waiting = asyncio.create_task(agent.reconciler.wait_prefixes([OFFICE]))
    async with running(agent.reconciler.run, agent.reconciler.watch_prefixes):
        agent.prefixes.commit({OFFICE: PrefixRow(OFFICE_ID)})
        await until(lambda: bool(agent.reconciler.last_error))
        assert not waiting.done()
        assert agent.reconciler.last_error == "cilia_ipcache: full at 3"
        agent.table.capacity = 4
        agent.now = 10.0
        agent.reconciler.wake()
        async with asyncio.timeout(30):
            await waiting
    assert agent.reconciler.last_error == ""


async def test_cidrs_added_during_agent_downtime_inherit_covering_prefix_verdicts() -> None:
    wide, narrow = "203.0.112.0/23", OFFICE
    held = {**WORLD_LOCATIONS, prefix(wide): Location(OFFICE_ID)}
    agent = Agent(FakeIpcacheMap(held))
    agent.prefixes.commit({wide: PrefixRow(OFFICE_ID), narrow: PrefixRow(Identity(OFFICE_ID + 1))})
    await agent.reconciler.write_new_prefixes()
    assert agent.inherited == {OFFICE_ID + 1: OFFICE_ID}
    assert agent.identity(prefix(narrow)) == OFFICE_ID + 1


async def test_node_label_identity_inherits_verdicts_of_remote_node_identity() -> None:
    labelled = Identity(0x02000001)
    agent = Agent(FakeIpcacheMap(WORLD_LOCATIONS))
    agent.prefixes.commit({"192.0.2.2/32": PrefixRow(labelled)})
    await agent.reconciler.write_new_prefixes()
    assert agent.inherited == {labelled: Identity(Reserved.REMOTE_NODE)}


async def test_policy_after_etcd_restore_waits_for_new_cidr_identities_to_inherit_verdicts() -> None:
    agent = Agent(FakeIpcacheMap({**WORLD_LOCATIONS, prefix(OFFICE): Location(OFFICE_ID)}))
    agent.prefixes.commit({OFFICE: PrefixRow(OFFICE_ID)})
    preparing = asyncio.create_task(agent.reconciler.write_new_prefixes(1))
    await asyncio.sleep(0.01)
    agent.prefixes.commit({OFFICE: PrefixRow(Identity(OFFICE_ID + 1))}, sequence=REVISIONS + 1)
    await preparing
    assert agent.inherited == {OFFICE_ID + 1: OFFICE_ID}
    assert agent.identity(prefix(OFFICE)) == OFFICE_ID + 1


async def test_cidr_identities_inherit_no_verdicts_on_first_agent_start() -> None:
    agent = Agent(FakeIpcacheMap())
    agent.prefixes.commit({OFFICE: PrefixRow(OFFICE_ID)})
    await agent.reconciler.write_new_prefixes()
    assert agent.inherited == {}


async def test_missing_cidr_identity_sync_delays_policy_only_until_timeout(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(module, "PREFIXES_SECONDS", 0.01)
    agent = Agent(FakeIpcacheMap(WORLD_LOCATIONS))
    await agent.reconciler.write_new_prefixes()
    assert agent.inherited == {}
    assert "the CIDRs in policies have not arrived after 0.01 s" in caplog.text


async def test_pod_gateways_have_host_identity() -> None:
    agent = Agent()
    async with running(agent.reconciler.run):
        agent.reconciler.set_pod_gateways([ip_to_int("10.1.0.1")])
        await until(lambda: agent.identity(Prefix(ip_to_int("10.1.0.1"))) == Reserved.HOST)


async def test_address_does_not_return_to_an_identity_that_its_pod_has_left() -> None:
    agent, relabelled = Agent(), PodKey(WEB, A, KEY.id)
    async with running(agent.reconciler.run):
        agent.reconciler.feed_nodes({A: NODE_A}, ())
        await agent.reconciler.put_pods({KEY: ROW, relabelled: PodAddresses(ROW.ipv4, since=Revision(7))})
        assert agent.identity(REMOTE_POD) == WEB
        agent.reconciler.remove_pods([relabelled], lambda _: True)
        await turns()
        assert agent.identity(REMOTE_POD) is None
