"""Tests that a pod is held back for exactly the nodes that must confirm it and have not."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from cilia.abi import maps
from cilia.bus import Bus
from cilia.contracts.messages import Empty
from cilia.contracts.realisation import ConfirmingNodes, WaitKnown
from cilia.contracts.subjects import Subjects
from cilia.contracts.tables import Node
from cilia.kernel.datapath.errors import MapFull
from cilia.runtime.errors import NoResponders
from services.agent.base.address import Prefix, cidr_of
from services.agent.core.endpoint.hold_map import HoldMap
from services.agent.core.endpoint.holds import MAX_UNLISTED_NODES, TrafficHolds
from services.agent.core.endpoint.previous_owners import PreviousOwners
from services.agent.core.endpoint.store import Endpoints
from tests.fakes.clock import in_fake_time
from tests.unit.agent.core.endpoint.test_store import pod
from tests.unit.agent.maps import FakeObjects

VAULT = pod(7, "vault")
DEAD_NODE = ["10.2.0.0/24", "192.0.2.2/32"]


@pytest.fixture(autouse=True)
def state_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


class Cluster:
    """The bus and the nodes table, as n1 sees them. n2 and n3 must confirm, and n2 is dead."""

    subjects = Subjects("test")

    def __init__(self, size=4):
        self.nodes = {f"n{n}": Node(f"n{n}", f"192.0.2.{n}", pod_cidrs=(f"10.{n}.0.0/24",)) for n in range(1, size + 1)}
        self.confirming, self.dead, self.questions, self.renewed = ("n1", "n2", "n3"), {"n2"}, [], []
        self.objects, self.endpoints = FakeObjects().loaded, Endpoints([VAULT])
        self.wait_for_policies = AsyncMock()
        self.restart()

    def restart(self):
        table = HoldMap(self.objects)
        self.caution = 0
        self.holds = TrafficHolds(
            self,
            "n1",
            table=table,
            previous=PreviousOwners(Path("owners")),
            endpoints=self.endpoints,
            nodes=self,
            renew_flows=self.renewed.append,
            caution_of=lambda _: self.caution,
            wait_for_policies=self.wait_for_policies,
        )

    async def wait_complete(self): ...

    def rows(self, _shard):
        return self.nodes

    call, call_node = Bus.call, Bus.call_node

    async def request(self, subject, message, _reply, *, timeout):
        if self.dead.intersection(subject.split(".")):
            raise NoResponders("peer", subject)
        if isinstance(message, WaitKnown):
            self.questions.append(message)
            return ConfirmingNodes(5, False, confirming=self.confirming)
        return Empty()

    async def connect(self, new=VAULT):
        self.endpoints.put(new)
        self.holds.begin(new, 9)
        await self.holds.confirm(new, 9)

    async def run_a_while(self):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(self.holds.run(), 3)

    def held(self):
        return sorted(cidr_of(block) for blocks in HoldMap(self.objects).entries.values() for block in blocks)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("end", [lambda cluster: cluster.dead.clear(), lambda cluster: cluster.nodes.pop("n2")])
@in_fake_time
async def test_new_pod_traffic_to_node_is_blocked_until_node_confirms_pod_ip_or_is_removed(restarts, end):
    cluster = Cluster()
    await cluster.connect()
    if restarts:
        cluster.restart()
    await cluster.run_a_while()
    assert cluster.held() == DEAD_NODE
    assert "default/vault and the pods and ports on n2" in next(cluster.holds.warnings())
    end(cluster)
    await cluster.run_a_while()
    assert (cluster.held(), list(cluster.holds.warnings())) == ([], [])


@in_fake_time
async def test_restarted_agent_blocks_half_created_pod_only_toward_nodes_unaware_of_it():
    cluster = Cluster()
    cluster.holds.begin(VAULT, 9)
    cluster.holds.begin(pod(8, "gone"), 9)
    cluster.restart()
    assert cluster.held() == ["::/0", "::/0"]
    await cluster.run_a_while()
    assert cluster.held() == DEAD_NODE


@in_fake_time
async def test_relabelled_pod_traffic_to_responsive_nodes_is_not_blocked():
    cluster = Cluster()
    cluster.dead.clear()
    await cluster.holds.confirm(replace(VAULT, labels=("k8s:app=new",)), 9, VAULT)
    assert (cluster.questions[0].previous_labels, cluster.renewed) == ((VAULT.labels,), [])


@in_fake_time
async def test_pod_reusing_ip_waits_for_nodes_that_missed_previous_pods_removal():
    cluster = Cluster()
    await cluster.connect()
    cluster.holds.forget(VAULT)
    assert cluster.held() == []
    cluster.restart()
    cluster.confirming = ()
    await cluster.connect(replace(pod(8, "heir"), labels=("k8s:app=heir",)))
    assert (cluster.questions[-1].previous_labels, cluster.held()) == ((VAULT.labels,), DEAD_NODE)


@in_fake_time
async def test_pod_creation_without_policy_component_proceeds_only_in_small_cluster():
    small, large = Cluster(), Cluster(MAX_UNLISTED_NODES + 1)
    small.dead = large.dead = {"policy", "n4"}
    await small.connect()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(large.connect(), 10)
    assert (small.held(), large.held()) == (["10.4.0.0/24", "192.0.2.4/32"], ["::/0"])


@in_fake_time
async def test_drift_check_restores_deleted_map_entry_that_blocks_new_pod_traffic():
    cluster = Cluster()
    await cluster.connect()
    HoldMap(cluster.objects).replace(VAULT.id, {})
    assert [drift.total for _ in range(2) for drift in await cluster.holds.check_drift()] == [1, 0]
    assert cluster.held() == DEAD_NODE


@in_fake_time
async def test_drift_check_removes_externally_added_node_wide_traffic_block():
    cluster = Cluster()
    HoldMap(cluster.objects).hold_node(is_held=True)
    assert [drift.total for _ in range(2) for drift in await cluster.holds.check_drift()] == [1, 0]
    assert not HoldMap(cluster.objects).holds_node


async def test_large_holds_share_their_blocks_and_are_decoded_only_after_drift(monkeypatch):
    cluster = Cluster()
    cluster.nodes = {f"m{n}": Node(f"m{n}", "192.0.2.9", pod_cidrs=(f"fd00:{n}::/64",)) for n in range(1100)}
    holds, table = cluster.holds, cluster.holds.table
    for endpoint, revision in (7, 5), (8, 5), (7, 6):
        holds.extend(endpoint, set(cluster.nodes), revision)
    assert set(map(id, table.entries[7])) == set(map(id, table.entries[8]))
    holds.forget(pod(8, "gone"))
    table.hold_node(is_held=True)
    with monkeypatch.context() as patch:
        patch.delattr(HoldMap, "reload")
        assert [drift.total for drift in await holds.check_drift()] == [0]
    HoldMap(cluster.objects).replace(7, dict(list(table.entries[7].items())[1:]))
    assert [drift.total for drift in await holds.check_drift()] == [1]
    assert (len(cluster.held()), await table.is_intact()) == (1101, True)


async def test_full_map_keeps_previous_hold_and_tracks_entries_that_fitted():
    objects = FakeObjects().loaded
    objects.map(maps.HOLDS).capacity = 3
    table = HoldMap(objects)
    table.replace(7, {Prefix(0, 0): 1})
    with pytest.raises(MapFull):
        table.replace(7, {Prefix(n): 2 for n in range(1, 5)})
    assert table.entries == HoldMap(objects).entries == {7: {Prefix(0, 0): 1, Prefix(1): 2, Prefix(2): 2}}
    assert await table.is_intact()


@in_fake_time
@pytest.mark.parametrize(("confirming", "revisions"), [(("n1",), [5]), (("n3",), [])])
async def test_new_pod_waits_for_the_policies_of_its_neighbours_only_if_they_restrict_it(confirming, revisions):
    cluster = Cluster()
    cluster.confirming = confirming
    await cluster.connect()
    assert [call.args[0] for call in cluster.wait_for_policies.await_args_list] == revisions


async def test_new_pod_waits_for_its_own_host_policy_and_is_held_for_the_addresses_of_silent_nodes():
    cluster = Cluster()
    cluster.dead = {"n2", "n3"}
    await cluster.connect()
    cluster.wait_for_policies.assert_awaited_once_with(5)
    for _ in range(2):
        assert cluster.held() == sorted([*DEAD_NODE, "10.3.0.0/24", "192.0.2.3/32"])
        cluster.restart()
        await cluster.run_a_while()
    cluster.dead.clear()
    await cluster.run_a_while()
    assert cluster.held() == []


@pytest.mark.parametrize(("caution", "awaited"), [(7, 5), (8, 8)])
@in_fake_time
async def test_without_policy_component_nodes_must_reach_a_later_change_that_may_have_moved_a_denial(caution, awaited):
    cluster = Cluster()
    cluster.caution = 7
    await cluster.connect()
    cluster.dead, cluster.caution = {"policy", "n2"}, caution
    await cluster.connect()
    assert set(HoldMap(cluster.objects).entries[VAULT.id].values()) == {awaited}
