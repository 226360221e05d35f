"""Tests which endpoint state a restarted agent keeps, recreates or removes."""

from msgspec.structs import replace

from cilia.contracts.agent import EndpointReference
from services.agent.base.address import number
from services.agent.errors import LinkFailed
from tests.fakes.clock import in_fake_time
from tests.unit.agent.pods.endpoint.node import WEB, Node


@in_fake_time
async def test_what_is_in_force_stays_in_force() -> None:
    node = Node()
    pod = await node.create()
    before = dict(node.kernel.links), dict(node.kernel.table)
    node.start()
    node.kernel.journal.clear()
    await node.restore()
    assert (node.kernel.links, node.kernel.table) == before
    assert node.kernel.journal == ["enter web"]
    assert list(node.endpoints) == [pod]
    assert (await node.create("next")).ipv4 == "10.1.0.3"


@in_fake_time
async def test_links_that_are_gone_are_made_anew() -> None:
    node = Node()
    pod = await node.create()
    node.kernel.links.clear()
    node.start()
    await node.restore()
    assert node.kernel.links.keys() == {"lxc1"}
    (restored,) = node.endpoints
    assert restored == replace(pod, ifindex=node.kernel.links["lxc1"])
    assert node.records.pods[pod.id] == restored


@in_fake_time
async def test_after_a_reboot_nothing_is_left_of_pods_and_their_addresses_are_free() -> None:
    node = Node()
    pod = await node.create()
    node.kernel.links.clear()
    node.records.save(replace(pod, boot="a former one"))
    node.start()
    node.kernel.journal.clear()
    await node.restore()
    assert node.is_clean()
    assert not any(step.startswith("link") for step in node.kernel.journal)


@in_fake_time
async def test_a_namespace_that_took_the_path_of_a_pods_is_left_alone() -> None:
    node = Node()
    pod = await node.create()
    node.kernel.links.clear()
    node.records.save(replace(pod, netns_cookie=pod.netns_cookie + 1))
    node.start()
    await node.restore()
    assert node.is_clean()


@in_fake_time
async def test_another_device_of_the_same_name_is_not_taken_for_the_pods() -> None:
    node = Node()
    pod = await node.create()
    node.kernel.links["lxc1"] = pod.ifindex + 1
    node.start()
    node.kernel.journal.clear()
    await node.restore()
    assert node.kernel.journal[0] == "link lxc1"


@in_fake_time
async def test_a_pod_that_is_gone_leaves_nothing() -> None:
    node = Node()
    await node.create()
    node.kernel.links.clear()
    node.kernel.fail = {"link": LinkFailed("creation", "eth0", "/run/netns/web", "gone")}
    node.start()
    await node.restore()
    assert node.is_clean()


@in_fake_time
async def test_a_deletion_that_an_agent_began_is_brought_to_its_end_by_the_next() -> None:
    node = Node()
    await node.create()
    node.services.withdraws = False
    await node.lifecycle.delete(EndpointReference(namespace="default", name="web"))
    node.start()
    await node.restore()
    assert node.is_clean()


@in_fake_time
async def test_a_creation_that_an_agent_died_in_is_kept_out_of_the_kernels_tables() -> None:
    node = Node()
    pod = await node.create()
    node.records.save(replace(pod, identity=0))
    node.start()
    await node.restore()
    assert not node.kernel.table
    assert len(node.endpoints) == 1


@in_fake_time
async def test_what_no_record_names_is_removed_from_cilia_endpoints() -> None:
    node = Node()
    pod = await node.create()
    node.kernel.table[number("10.1.0.9")] = (WEB, 100, False)
    node.start()
    await node.restore()
    assert node.kernel.table.keys() == {number(pod.ipv4)}


@in_fake_time
async def test_an_address_whose_block_is_not_granted_yet_is_not_given_to_another() -> None:
    node = Node()
    pod = await node.create()
    node.start("10.9.0.0/28")
    await node.restore()
    node.pool.add_block("10.1.0.0/28")
    others = [await node.create(f"other{each}") for each in range(20)]
    assert pod.ipv4 not in {other.ipv4 for other in others}


@in_fake_time
async def test_a_pod_of_which_no_record_is_whole_leaves_nothing() -> None:
    node = Node()
    pod = await node.create()
    node.records.remove(pod.id)
    node.records.lost = {pod.id}
    node.start()
    await node.restore()
    assert (node.kernel.links, node.kernel.table, list(node.endpoints)) == ({}, {}, [])


@in_fake_time
async def test_a_deleted_pods_address_is_purged_and_not_reused_after_a_restart() -> None:
    node = Node()
    old = await node.create()
    await node.lifecycle.delete(EndpointReference(old.id))
    node.start()
    await node.restore()
    assert node.purged == list(old.numbers)
    assert (await node.create("next")).ipv4 != old.ipv4


@in_fake_time
async def test_a_restart_keeps_the_flows_of_a_pod_that_asked_for_a_freed_address() -> None:
    node = Node()
    old = await node.create()
    await node.lifecycle.delete(EndpointReference(old.id))
    await node.create("next", addresses=(old.ipv4,))
    node.start()
    await node.restore()
    assert node.purged == []
