"""Tests the endpoint lifecycle with injected failures, which must leave no state of the
pod behind.
"""

import asyncio

import pytest
from msgspec.structs import replace

from cilia.contracts.agent import AuditEndpoint, EndpointReference, LabelEndpoint, RelabelEndpoint
from cilia.contracts.ids import EndpointId
from cilia.contracts.labels import BadLabel, split_workload
from cilia.contracts.messages import Problem, ProblemCode
from cilia.kernel.datapath.errors import MapFull
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.net.netns import NoNetworkNamespace, netns_cookie
from services.agent.base.address import ip_to_int
from services.agent.base.errors import (
    CallTimedOut,
    EndpointConflict,
    InterfaceTaken,
    LinkFailed,
    NameTaken,
    NoPolicySlot,
    PolicyDoesNotFit,
    PoolExhausted,
    RecordWriteFailed,
    UnknownEndpoint,
)
from tests.fakes.clock import in_fake_time, now, settle
from tests.unit.agent.core.endpoint.node import DB, NETNS, WEB, Node, request

REFUSED = Refused(Problem(ProblemCode.CONFLICT, "no"))


def named(name: str) -> EndpointReference:
    return EndpointReference(namespace="default", name=name)


@in_fake_time
async def test_created_pod_has_veth_endpoint_record_bpf_map_entry_and_policy() -> None:
    node = Node()
    pod = await node.create()
    assert (pod.ipv4, pod.gateway, pod.identity, pod.host_interface) == ("10.1.0.2", "10.1.0.1", WEB, "lxc1")
    assert pod.ifindex == node.kernel.links["lxc1"]
    assert node.kernel.table == {ip_to_int(pod.ipv4): (WEB, 100, False)}
    assert node.kernel.ipcache == {ip_to_int(pod.ipv4): WEB}
    assert node.records.pods == {pod.id: pod}
    assert node.kernel.policies == {WEB: True}


@in_fake_time
async def test_pod_creation_sets_up_veth_and_registers_endpoint_concurrently() -> None:
    node = Node()
    node.kernel.slow = {"link": 3, "publish": 3}
    await node.create()
    assert now() == 3
    assert node.kernel.journal[:2] == ["link lxc1", "publish web for 7"]
    assert node.kernel.journal[2:] == ["enter web", "policy 300@11", "known 300@11"]


@in_fake_time
async def test_pod_state_file_is_saved_before_kernel_changes() -> None:
    node = Node()
    node.kernel.slow = {"link": 1}
    creating = asyncio.create_task(node.create())
    await settle()
    assert node.kernel.links == {}
    assert [pod.name for pod in node.records.pods.values()] == ["web"]
    await creating


@pytest.mark.parametrize(
    ("step", "error"),
    [
        ("link", InterfaceTaken("eth0", "/run/netns/web")),
        ("link", LinkFailed("creation", "eth0", "", "no")),
        ("link", NoNetworkNamespace("/run/netns/web", "gone")),
        ("publish", REFUSED),
        ("publish", Unavailable("identity", "no answer")),
        ("table", MapFull("cilia_endpoints", 16, 7, key=b"", done=0)),
        ("policy", PolicyDoesNotFit(WEB, 100, 10)),
        ("policy", NoPolicySlot(WEB, 4095)),
    ],
)
@in_fake_time
async def test_failure_at_any_endpoint_create_step_rolls_back_and_raises(step: str, error: Exception) -> None:
    node = Node()
    node.kernel.fail = {step: error}
    with pytest.raises(type(error)) as caught:
        await node.create()
    assert caught.value is error
    assert node.is_clean()


@in_fake_time
async def test_veth_setup_failure_unregisters_the_endpoint() -> None:
    node = Node()
    node.kernel.slow = {"link": 2}
    node.kernel.fail = {"link": LinkFailed("creation", "eth0", "", "no")}
    with pytest.raises(LinkFailed):
        await node.create()
    assert node.is_clean()


@pytest.mark.parametrize(
    ("step", "pending"),
    [("link", "the link and identity"), ("publish", "the link and identity"), ("policy", "identity 300")],
)
@in_fake_time
async def test_endpoint_create_timeout_names_pending_step_and_rolls_back(step: str, pending: str) -> None:
    node = Node()
    node.kernel.slow = {step: 60}
    with pytest.raises(CallTimedOut, match=f"{pending} took longer than 5 s"):
        await node.create(timeout_seconds=5)
    assert node.is_clean()
    assert now() == 5


@in_fake_time
async def test_cancelled_endpoint_create_rolls_back() -> None:
    node = Node()
    node.kernel.slow = {"policy": 60}
    creating = asyncio.create_task(node.create())
    await settle()
    creating.cancel()
    with pytest.raises(asyncio.CancelledError):
        await creating
    assert node.is_clean()


@in_fake_time
async def test_endpoint_create_on_unregistered_node_fails_with_reason_within_timeout() -> None:
    node = Node()
    node.services.registered.clear()
    with pytest.raises(Unavailable, match=r"not registered \(ipam doesn't answer\)"):
        await node.create(timeout_seconds=2)
    assert node.is_clean()
    assert now() == 2


@in_fake_time
async def test_endpoint_create_with_missing_netns_allocates_no_address_or_identity() -> None:
    node = Node()
    with pytest.raises(NoNetworkNamespace):
        await node.create(netns="/run/netns/nowhere")
    assert node.is_clean()
    assert node.kernel.journal == []


@in_fake_time
async def test_endpoint_create_rejects_invalid_label_without_side_effects() -> None:
    node = Node()
    with pytest.raises(BadLabel):
        await node.create(labels={"app": "web;db"})
    assert node.kernel.journal == []


@in_fake_time
async def test_endpoint_create_fails_when_address_pool_is_exhausted() -> None:
    node = Node()
    node.start("10.1.0.0/30")
    await node.create("one")
    with pytest.raises(PoolExhausted):
        await node.create("two")
    assert [pod.name for pod in node.endpoints] == ["one"]


@in_fake_time
async def test_endpoint_create_on_full_disk_releases_address() -> None:
    node = Node()
    node.records.is_full = True
    with pytest.raises(RecordWriteFailed, match="No space"):
        await node.create()
    assert node.is_clean()
    node.records.is_full = False
    assert (await node.create()).name == "web"


@in_fake_time
async def test_repeated_endpoint_create_returns_same_pod() -> None:
    node = Node()
    first = await node.create()
    links = dict(node.kernel.links)
    assert await node.create() == first
    assert node.kernel.links == links


@in_fake_time
async def test_repeated_endpoint_create_also_waits_for_policy() -> None:
    node = Node()
    pod = await node.create()
    node.kernel.policies[pod.identity] = False
    node.kernel.slow = {"policy": 2}
    await node.create()
    assert now() == 2
    node.kernel.policies[pod.identity] = False
    with pytest.raises(TimeoutError):
        await node.create(timeout_seconds=1)


@pytest.mark.parametrize("other", [{"netns": "/proc/thread-self/ns/net"}, {"interface": "eth1"}])
@in_fake_time
async def test_endpoint_create_with_name_of_another_pod_is_rejected(other: dict[str, str]) -> None:
    node = Node()
    await node.create()
    with pytest.raises(NameTaken, match="default/web already exists"):
        await node.create(**other)


@in_fake_time
async def test_concurrent_creates_of_same_pod_yield_one_endpoint() -> None:
    node = Node()
    node.kernel.slow = {"link": 1}
    first, second = await asyncio.gather(node.create(), node.create())
    assert first == second
    assert len(node.endpoints) == 1


@in_fake_time
async def test_different_pods_are_created_concurrently() -> None:
    node = Node()
    node.kernel.slow = {"link": 1}
    pods = await asyncio.gather(*(node.create(f"web{each}") for each in range(5)))
    assert now() == 1
    assert len({pod.ipv4 for pod in pods} | {pod.host_interface for pod in pods}) == 10


@in_fake_time
async def test_pod_deletion_removes_all_its_state_including_conntrack_entries() -> None:
    node = Node()
    pod = await node.create()
    node.kernel.journal.clear()
    await node.lifecycle.delete(EndpointReference(id=pod.id))
    assert node.is_clean()
    assert node.purged == [ip_to_int(pod.ipv4)]
    assert node.kernel.journal == ["leave", "unlink lxc1", "withdraw 1"]


@in_fake_time
async def test_deleting_a_pod_that_is_gone_changes_nothing() -> None:
    node = Node()
    await node.lifecycle.delete(EndpointReference(id=EndpointId(9)))
    await node.lifecycle.delete(named("web"))
    assert node.kernel.journal == []


@in_fake_time
async def test_concurrent_pod_deletes_unregister_endpoint_once() -> None:
    node = Node()
    await node.create()
    node.kernel.slow = {"unlink": 1}
    await asyncio.gather(node.lifecycle.delete(named("web")), node.lifecycle.delete(named("web")))
    assert node.is_clean()
    assert node.kernel.journal.count("withdraw 1") == 1


@in_fake_time
async def test_endpoint_delete_waits_for_in_flight_create() -> None:
    node = Node()
    node.kernel.slow = {"policy": 1}
    creating = asyncio.create_task(node.create())
    await settle()
    await node.lifecycle.delete(named("web"))
    assert (await creating).name == "web"
    assert node.is_clean()


@in_fake_time
async def test_pod_delete_finishes_within_2s_while_identity_component_is_down() -> None:
    node = Node()
    pod = await node.create()
    node.services.withdraws = False
    await node.lifecycle.delete(named("web"))
    assert now() == 2
    assert not node.kernel.links
    assert not node.kernel.table
    assert node.records.pods[pod.id].disconnecting
    assert node.pool.used == 1
    node.services.answer_withdrawals()
    assert node.is_clean()


@in_fake_time
async def test_pod_name_is_reserved_until_old_endpoint_is_unregistered() -> None:
    node = Node()
    await node.create()
    node.services.withdraws = False
    await node.lifecycle.delete(named("web"))
    with pytest.raises(Unavailable, match="the previous endpoint default/web is still being removed"):
        await node.create()
    node.services.answer_withdrawals()
    assert (await node.create()).id == 2


@in_fake_time
async def test_recreating_pod_waits_for_old_endpoint_removal_within_request_timeout() -> None:
    node = Node()
    await node.create()
    node.services.withdraws = False
    await node.lifecycle.delete(named("web"))
    asyncio.get_running_loop().call_later(6, node.services.answer_withdrawals)
    assert (await node.create()).id == 2
    assert now() == 8


@in_fake_time
async def test_policy_of_an_identity_stays_until_its_last_pod_is_deleted() -> None:
    node = Node()
    await node.create("one", labels={"app": "web"})
    await node.create("two", labels={"app": "web"})
    await node.lifecycle.delete(named("one"))
    assert node.kernel.policies == {WEB: True}
    await node.lifecycle.delete(named("two"))
    assert node.kernel.policies == {}


@in_fake_time
async def test_relabelled_pod_switches_identity_once_new_policy_is_enforced() -> None:
    node = Node()
    pod = await node.create()
    node.kernel.journal.clear()
    relabelled = await node.lifecycle.relabel(RelabelEndpoint(named("web"), {"app": "db"}))
    assert (relabelled.id, relabelled.identity) == (pod.id, DB)
    assert node.kernel.journal == ["publish web for 7", "policy 301@11", "known 301@11", "enter web"]
    assert node.kernel.policies == {DB: True}
    assert node.kernel.table == {ip_to_int(pod.ipv4): (DB, 101, False)}


@in_fake_time
async def test_abandoned_pod_label_change_keeps_old_identity() -> None:
    """Its row, which is ahead, is written anew from that."""
    node = Node()
    pod = await node.create("web")
    node.kernel.realises = False
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(60):
            await node.lifecycle.relabel(RelabelEndpoint(named("web"), {"app": "db"}))
    node.kernel.realises = True
    assert node.endpoints.get(pod.id) == pod
    assert node.kernel.table[pod.address_ints[0]][0] == WEB
    assert await node.lifecycle.republish(pod.id)
    assert (node.services.rows[pod.id].identity, node.kernel.policies) == (WEB, {WEB: True})


@in_fake_time
async def test_rejected_pod_label_change_has_no_effect() -> None:
    node = Node()
    pod = await node.create()
    node.kernel.fail = {"publish": REFUSED}
    with pytest.raises(Refused):
        await node.lifecycle.relabel(RelabelEndpoint(named("web"), {"app": "db"}))
    assert node.endpoints.find(named("web")) == pod
    with pytest.raises(UnknownEndpoint):
        await node.lifecycle.relabel(RelabelEndpoint(named("db"), {}))


@in_fake_time
async def test_pod_being_deleted_cannot_be_relabelled() -> None:
    node = Node()
    await node.create()
    node.services.withdraws = False
    await node.lifecycle.delete(named("web"))
    with pytest.raises(UnknownEndpoint):
        await node.lifecycle.relabel(RelabelEndpoint(named("web"), {"app": "db"}))
    assert not node.kernel.table


@in_fake_time
async def test_changing_endpoint_audit_mode_reevaluates_its_flows() -> None:
    node = Node()
    pod = await node.create()
    audited = await node.lifecycle.set_audit_mode(AuditEndpoint(named("web"), audit=True))
    assert audited.audit
    assert node.records.pods[pod.id].audit
    assert node.kernel.table == {ip_to_int(pod.ipv4): (WEB, 100, True)}
    assert node.renewed == [ip_to_int(pod.ipv4)]


@in_fake_time
async def test_audit_mode_change_does_not_restore_pod_being_deleted() -> None:
    node = Node()
    await node.create()
    node.services.withdraws = False
    await node.lifecycle.delete(named("web"))
    await node.lifecycle.set_audit_mode(AuditEndpoint(named("web"), audit=True))
    assert not node.kernel.table


def test_endpoint_request_test_helper_accepts_field_overrides() -> None:
    assert request("db", interface="eth1").interface == "eth1"


@in_fake_time
async def test_pod_is_ready_once_affected_nodes_know_its_identity() -> None:
    node = Node()
    node.kernel.slow = {"known": 2, "policy": 1}
    await node.create()
    assert now() == 2
    await node.lifecycle.delete(named("web"))


@in_fake_time
async def test_endpoint_create_replaces_same_named_pod_whose_veth_is_gone() -> None:
    node = Node()
    former = await node.create()
    node.kernel.links.clear()
    node.services.withdraws = True
    fresh = await node.create(netns="/proc/self/ns/net")
    assert fresh.id != former.id
    assert node.kernel.links == {fresh.host_interface: fresh.ifindex}
    assert set(node.kernel.table) == set(fresh.address_ints)
    assert list(node.records.pods) == [fresh.id]


@in_fake_time
async def test_endpoint_recovery_recreates_missing_veth() -> None:
    node = Node()
    pod = await node.create()
    assert not await node.lifecycle.recover(pod.id)
    node.kernel.links.clear()
    assert await node.lifecycle.recover(pod.id)
    again = node.endpoints.get(pod.id)
    assert again is not None
    assert (again.ipv4, again.identity) == (pod.ipv4, pod.identity)
    assert node.kernel.links == {pod.host_interface: again.ifindex}
    assert node.kernel.policies == {WEB: True}


@in_fake_time
async def test_endpoint_recovery_removes_pod_whose_netns_is_gone() -> None:
    node = Node()
    pod = await node.create()
    node.endpoints.put(replace(pod, netns="/run/netns/nowhere"))
    node.kernel.links.clear()
    assert await node.lifecycle.recover(pod.id)
    assert node.endpoints.get(pod.id) is None
    assert (node.kernel.table, node.kernel.ipcache, node.records.pods) == ({}, {}, {})
    assert not await node.lifecycle.recover(pod.id)


@in_fake_time
async def test_new_netns_at_same_path_creates_new_endpoint() -> None:
    node = Node()
    former = await node.create()
    node.endpoints.put(replace(former, netns_cookie=1))
    fresh = await node.create()
    assert fresh.id != former.id
    assert fresh.netns_cookie == netns_cookie(NETNS)


@in_fake_time
async def test_concurrent_pod_label_changes_are_all_applied() -> None:
    node = Node()
    await node.create(namespace_labels={"team": "red"})
    patches: list[dict[str, str | None]] = [{"a": "1"}, {"b": "2"}, {"a": None, "c": ""}]
    *_, pod = await asyncio.gather(
        *(node.lifecycle.update_labels(LabelEndpoint(named("web"), each)) for each in patches)
    )
    assert split_workload(pod.labels) == ({"app": "web", "b": "2", "c": ""}, {"team": "red"})
    pod = await node.lifecycle.update_labels(LabelEndpoint(named("web"), {"app": "db"}, replace=True))
    assert split_workload(pod.labels) == ({"app": "db"}, {"team": "red"})


@in_fake_time
async def test_repeated_endpoint_create_with_different_labels_or_addresses_is_rejected() -> None:
    node = Node()
    await node.create()
    with pytest.raises(EndpointConflict, match="different labels"):
        await node.create(namespace_labels={"team": "red"})
    with pytest.raises(EndpointConflict, match="different addresses"):
        await node.create(addresses=("10.1.0.60",))
