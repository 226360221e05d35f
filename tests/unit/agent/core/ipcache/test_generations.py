"""Tests that the agent looks up the pods behind its flows' addresses, and keeps each result until
another pod gets the address.
"""

from collections.abc import Mapping

from cilia.contracts.identities import Reserved
from cilia.contracts.identity_service import CheckOwners, OwnersChanged
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import NOBODY, Node
from services.agent.base.address import Prefix, ip_to_int
from services.agent.core.ipcache import generations as module
from services.agent.core.ipcache.desired import Ipcache
from services.agent.core.ipcache.generations import GenerationPoller
from services.agent.core.ipcache.location import Location
from tests.fakes.clock import in_fake_time
from tests.unit.agent.scripted_bus import ScriptedBus

A, B = "10.2.0.5", "10.2.0.6"


class Setting:
    def __init__(self) -> None:
        self.truth = {A: 7, B: 8}
        self.peers = {ip_to_int(A), ip_to_int(B)}
        self.written: Mapping[int, int] = {}
        self.bus = ScriptedBus(identity_owners=self.answer)
        self.ages, self.takeovers = {}, []
        self.owners = GenerationPoller(
            self.bus.as_bus(), lambda: self.peers, self.put, lambda: 5, record=self.takeovers.extend
        )

    def answer(self, request: CheckOwners) -> OwnersChanged:
        assert request.at_least == 5
        now = ((address, self.truth.get(address, NOBODY), believed) for address, believed in request.owners)
        return OwnersChanged(
            tuple((address, owner) for address, owner, believed in now if owner != believed), self.ages
        )

    def put(self, numbers: Mapping[int, int]) -> None:
        self.written = dict(numbers)


@in_fake_time
async def test_agent_tracks_owning_pod_only_for_ips_with_flows() -> None:
    setting = Setting()
    await setting.owners.check()
    assert setting.written == {ip_to_int(A): 7, ip_to_int(B): 8}
    setting.truth[A] = 9
    setting.peers = {ip_to_int(A)}
    await setting.owners.check()
    assert setting.written == {ip_to_int(A): 9}


@in_fake_time
async def test_agent_records_how_long_a_new_pod_has_had_its_address() -> None:
    setting = Setting()
    await setting.owners.check()
    setting.truth, setting.ages = {A: 9, B: 10}, {A: 12.5}
    await setting.owners.check()
    assert setting.takeovers == [(ip_to_int(A), 9, 12.5)]


@in_fake_time
async def test_deleted_pod_remains_ip_owner_until_ip_is_reused() -> None:
    setting = Setting()
    await setting.owners.check()
    del setting.truth[A]
    await setting.owners.check()
    assert setting.written[ip_to_int(A)] == 7
    setting.truth[A] = 9
    await setting.owners.check()
    assert setting.written[ip_to_int(A)] == 9


@in_fake_time
async def test_agent_learns_owning_pod_when_unused_ip_gets_assigned() -> None:
    setting = Setting()
    del setting.truth[A]
    await setting.owners.check()
    assert setting.written == {ip_to_int(B): 8}, "a pod may be about to be entered again"
    await setting.owners.check()
    assert setting.written[ip_to_int(A)] == NOBODY
    setting.truth[A] = 9
    await setting.owners.check()
    assert setting.written[ip_to_int(A)] == 9


@in_fake_time
async def test_ip_to_pod_lookups_are_batched() -> None:
    setting = Setting()
    setting.peers = set(range(ip_to_int(A), ip_to_int(A) + 2 * module.BATCH_SIZE + 1))
    await setting.owners.check()
    assert [len(request.owners) for _, request in setting.bus.asked] == [module.BATCH_SIZE, module.BATCH_SIZE, 1]
    assert setting.written == {ip_to_int(A): 7, ip_to_int(B): 8}


@in_fake_time
async def test_restarted_agent_remembers_which_deleted_pods_owned_ips() -> None:
    setting = Setting()
    setting.truth.clear()
    unselected, selected = Prefix(ip_to_int(A)), Prefix(ip_to_int(B))
    left = {unselected: Location(Reserved.POD, owner=7), selected: Location(1000, owner=8)}
    setting.owners.restore(left)

    ipcache, home = Ipcache(NodeName("node1"), tunnels=False), NodeName("node2")
    ipcache.set_generations(setting.written)
    ipcache.feed_nodes({home: Node(home, "192.0.2.2", pod_cidrs=("10.2.0.0/26",))}, ())
    assert ipcache.desired[unselected] == left[unselected]
    assert selected not in ipcache.desired, "its entry must keep its identity until the tables are complete"

    await setting.owners.check()
    assert setting.written == {ip_to_int(A): 7, ip_to_int(B): 8}
