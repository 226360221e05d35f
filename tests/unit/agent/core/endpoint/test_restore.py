"""Tests which endpoint state a restarted agent keeps, recreates or removes."""

from msgspec.structs import replace

from cilia.contracts.agent import EndpointReference
from services.agent.base.address import ip_to_int
from services.agent.base.errors import LinkFailed
from tests.fakes.clock import in_fake_time
from tests.unit.agent.core.endpoint.node import WEB, Node


@in_fake_time
async def test_endpoint_restore_keeps_existing_links_and_map_entries() -> None:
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
async def test_endpoint_restore_recreates_missing_veths() -> None:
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
async def test_node_reboot_frees_all_pod_state_and_ips() -> None:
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
async def test_endpoint_restore_ignores_different_netns_at_pods_path() -> None:
    node = Node()
    pod = await node.create()
    node.kernel.links.clear()
    node.records.save(replace(pod, netns_cookie=pod.netns_cookie + 1))
    node.start()
    await node.restore()
    assert node.is_clean()


@in_fake_time
async def test_endpoint_restore_does_not_adopt_other_device_with_same_name() -> None:
    node = Node()
    pod = await node.create()
    node.kernel.links["lxc1"] = pod.ifindex + 1
    node.start()
    node.kernel.journal.clear()
    await node.restore()
    assert node.kernel.journal[0] == "link lxc1"


@in_fake_time
async def test_endpoint_restore_cleans_up_vanished_pod() -> None:
    node = Node()
    await node.create()
    node.kernel.links.clear()
    node.kernel.fail = {"link": LinkFailed("creation", "eth0", "/run/netns/web", "gone")}
    node.start()
    await node.restore()
    assert node.is_clean()


@in_fake_time
async def test_endpoint_restore_completes_interrupted_deletion() -> None:
    node = Node()
    await node.create()
    node.services.withdraws = False
    await node.lifecycle.delete(EndpointReference(namespace="default", name="web"))
    node.start()
    await node.restore()
    assert node.is_clean()


@in_fake_time
async def test_endpoint_restore_keeps_half_created_pod_out_of_bpf_maps() -> None:
    node = Node()
    pod = await node.create()
    node.records.save(replace(pod, identity=0))
    node.start()
    await node.restore()
    assert not node.kernel.table
    assert len(node.endpoints) == 1


@in_fake_time
async def test_endpoint_restore_prunes_map_entries_without_state_file() -> None:
    node = Node()
    pod = await node.create()
    node.kernel.table[ip_to_int("10.1.0.9")] = (WEB, 100, False)
    node.start()
    await node.restore()
    assert node.kernel.table.keys() == {ip_to_int(pod.ipv4)}


@in_fake_time
async def test_restored_pod_ip_is_reserved_before_its_cidr_is_granted() -> None:
    node = Node()
    pod = await node.create()
    node.start("10.9.0.0/28")
    await node.restore()
    node.pool.add_block("10.1.0.0/28")
    others = [await node.create(f"other{each}") for each in range(20)]
    assert pod.ipv4 not in {other.ipv4 for other in others}


@in_fake_time
async def test_endpoint_restore_removes_pod_with_unrecoverable_state_file() -> None:
    node = Node()
    pod = await node.create()
    node.records.remove(pod.id)
    node.records.lost = {pod.id}
    node.start()
    await node.restore()
    assert (node.kernel.links, node.kernel.table, list(node.endpoints)) == ({}, {}, [])


@in_fake_time
async def test_deleted_pods_ip_is_not_reused_right_after_agent_restart() -> None:
    node = Node()
    old = await node.create()
    await node.lifecycle.delete(EndpointReference(old.id))
    node.start()
    await node.restore()
    assert node.purged == list(old.address_ints)
    assert (await node.create("next")).ipv4 != old.ipv4


@in_fake_time
async def test_agent_restart_keeps_flows_of_pod_that_requested_freed_address() -> None:
    node = Node()
    old = await node.create()
    await node.lifecycle.delete(EndpointReference(old.id))
    await node.create("next", addresses=(old.ipv4,))
    node.start()
    await node.restore()
    assert node.purged == []
