"""Tests programming Services into BPF maps, with delayed tables, full maps, restarts and drift."""

import asyncio
import errno

import pytest
from msgspec.structs import replace

from cilia.abi import maps, structs
from cilia.contracts.services import Algorithm, Backend, BackendState, Balancing, Preference, ServicePort, shard_of
from cilia.kernel.datapath.errors import MapError
from cilia.runtime.concurrency.notify import finishes_within
from laboratory.service_maps import HERE, WEB, service_view
from laboratory.simulation.kernel.maps import MemoryObjects
from services.agent.base.address import parse_packed
from services.agent.base.reconcile import plan
from services.agent.core.balancer.desired import build_entries
from services.agent.core.balancer.drift import ServiceDrift
from services.agent.core.balancer.eligibility import Place
from services.agent.core.balancer.entries import LAYOUTS
from tests.fakes.clock import end, in_fake_time, settle
from tests.unit.agent.core.balancer.rig import Rig

PODS = [f"10.1.0.{number}" for number in range(1, 7)]
SHARD = [shard_of("default/web")]


def test_maglev_table_is_independent_of_backend_order() -> None:
    """The Maglev table does not depend on the order in which a node received the backends."""
    one, other = (service_view(pods, balancing=Balancing(Algorithm.MAGLEV)) for pods in (PODS, PODS[::-1]))
    assert build_entries(one, HERE) == build_entries(other, Place("there"))


@in_fake_time
async def test_service_change_is_programmed_only_after_service_and_backend_updates_arrive() -> None:
    rig = Rig()
    await rig.apply(service_view(PODS[:1]))
    moved = service_view(PODS[1:2], generation=2, ports=(ServicePort("", 6, 81),))
    rig.hear_service(moved)
    waiting = asyncio.create_task(rig.reconciler.wait_realised(SHARD))
    await rig.reconciler.step()
    await settle()
    assert (rig.served(80), rig.served(81), waiting.done()) == (PODS[:1], None, False)
    await rig.reconciler.wait_realised(["another"])
    await rig.apply(moved)
    await waiting
    assert (rig.served(80), rig.served(81)) == (None, PODS[1:2])


@in_fake_time
async def test_agent_restart_rewrites_no_service_when_backends_arrive_late() -> None:
    """A restarted agent does not replace programmed services with incomplete tables."""
    former, view, written = Rig(), service_view(PODS), list[str]()
    await former.apply(view)
    rig = Rig(former.objects)
    rig.objects.written = written.append
    loops = [asyncio.create_task(loop()) for loop in (rig.reconciler.run, rig.reconciler.prune)]
    rig.hear_service(view)
    rig.complete.set()
    await asyncio.sleep(60)
    rig.hear_backends(view)
    await asyncio.sleep(60)
    assert rig.reconciler.plan.is_complete
    assert written == []
    await end(*loops)


@in_fake_time
async def test_service_deleted_while_agent_was_down_is_pruned_before_acknowledgement() -> None:
    """A service deleted while the agent was down is pruned once the tables are complete."""
    former = Rig()
    await former.apply(service_view(PODS))
    rig = Rig(former.objects)
    loops = [asyncio.create_task(loop()) for loop in (rig.reconciler.run, rig.reconciler.prune)]
    await asyncio.sleep(60)
    assert rig.served() == PODS
    rig.complete.set()
    await rig.reconciler.wait_realised(SHARD)
    await rig.sweep()
    assert not any(rig.contents())
    await end(*loops)


@in_fake_time
async def test_service_update_exceeding_map_capacity_is_reported_and_not_applied() -> None:
    """An update that does not fit into the maps leaves the service unchanged and is reported."""
    rig = Rig(MemoryObjects(cilia_slots=6))
    await rig.apply(service_view(PODS[:3]))
    await rig.apply(service_view(PODS[:2]))
    before = rig.contents()
    await rig.apply(service_view(PODS[2:]))
    assert rig.contents() == before
    assert rig.reconciler.last_error == (
        "failed to update service default/web: map cilia_slots is full: it has 5 entries and needs 4 more"
    )
    assert rig.reconciler.unrealised() == {"default/web"}
    await rig.sweep()
    loop = asyncio.create_task(rig.reconciler.run())
    await rig.reconciler.wait_realised(SHARD)
    assert (rig.served(), rig.reconciler.last_error) == (PODS[2:], "")
    await end(loop)


@in_fake_time
async def test_interrupted_service_map_write_is_completed_on_retry(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise MapError("cilia_frontends", "update", errno.ENOMEM)

    rig, fresh = Rig(), Rig()
    list(rig.reconciler.plan.complete())
    for view in (service_view(PODS, "default/gone", id=2), None):  # its set is retired
        await rig.apply(view, "default/gone")
    await rig.apply(service_view(PODS[:2]))
    monkeypatch.setattr(rig.objects.map(maps.FRONTENDS), "update_packed", refuse)
    await rig.apply(service_view(PODS[2:]))
    assert rig.served() == PODS[:2]
    assert "cilia_frontends" in rig.reconciler.last_error
    monkeypatch.undo()
    for each in (rig, fresh):
        await each.apply(service_view(PODS[4:]))
        await each.sweep()
    assert rig.contents() == fresh.contents()


@in_fake_time
async def test_reused_backend_set_waits_another_grace_period_before_deletion() -> None:
    rig = Rig()

    async def there_and_back() -> None:
        await rig.apply(service_view(PODS[:2]))
        await rig.apply(service_view(PODS[:1]))

    await there_and_back()
    await rig.maps.sweep(there_and_back)
    assert len(rig.objects.map(maps.SLOTS).held) == 3
    await rig.sweep()
    assert len(rig.objects.map(maps.SLOTS).held) == 1


@in_fake_time
async def test_removed_backend_loses_all_flows_but_unhealthy_backend_only_udp_flows() -> None:
    rig, gone = Rig(), list[structs.Backend]()
    rig.maps.backends_ended.subscribe(gone.extend)
    await rig.apply(service_view(PODS))
    word = rig.objects.array(maps.CHANGE).load_u32(0)
    states = dict(zip(BackendState, PODS, strict=False))
    await rig.apply(service_view({pod: Backend(1, state) for state, pod in states.items()}))
    ended = [(states[BackendState.QUARANTINED], 17), (PODS[5], 6), (PODS[5], 17)]
    assert sorted(gone) == [(1, parse_packed(pod), 8080, protocol) for pod, protocol in ended]
    assert rig.objects.array(maps.CHANGE).load_u32(0) != word


@in_fake_time
async def test_invalid_service_updates_leave_programmed_service_unchanged() -> None:
    rig = Rig()
    await rig.apply(service_view(PODS))
    for bad in (service_view(["nowhere"]), service_view({PODS[0]: Backend(1, weight=1 << 16)})):
        await rig.apply(bad)
        assert (rig.served(), rig.reconciler.unrealised()) == (PODS, {"default/web"})
    await rig.apply(service_view([]))
    assert (rig.served(), rig.reconciler.unrealised()) == ([], set())


@pytest.mark.parametrize("meddling", [*range(len(LAYOUTS)), "frontend"])
@in_fake_time
async def test_service_map_drift_is_detected_and_repaired(meddling: int | str) -> None:
    rig = Rig()
    await rig.apply(service_view(PODS, balancing=Balancing(Algorithm.MAGLEV, source_ranges=("10.0.0.0/8",))))
    list(rig.reconciler.plan.complete())
    drift, before = ServiceDrift(rig.maps, rig.reconciler), rig.contents()
    if isinstance(meddling, int):
        rig.objects.map(LAYOUTS[meddling]).held.popitem()
    else:
        foreign = structs.FrontendKey(parse_packed("192.0.2.9"), 443, 6, 0)
        rig.objects.map(maps.FRONTENDS).update(foreign, structs.Frontend(9, 0, 0, 0, 0, 0, 0))
    assert [each.total for each in await drift.check_drift()] == [1]
    await rig.reconciler.step()
    assert rig.contents() == before
    assert [each.total for each in await drift.check_drift()] == [0]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
@in_fake_time
async def test_shared_public_ip_stays_programmed_until_last_service_is_removed(
    order: tuple[int, int], restarts: bool
) -> None:
    rig, address = Rig(), structs.FrontendKey(parse_packed(WEB.balancer_ips[0]), 0, 0, is_external=True)
    for _ in range(1 + restarts):
        rig = Rig(rig.objects)
        for each in (1, 2):
            await rig.apply(service_view([], id=each, ports=(ServicePort("", 6, each),)), f"a/{each}")
    list(rig.reconciler.plan.complete())
    for each in order:
        assert rig.objects.map(maps.FRONTENDS).lookup(address)
        assert not any(drift.total for drift in await ServiceDrift(rig.maps, rig.reconciler).check_drift())
        await rig.apply(None, f"a/{each}")
    assert not any(rig.contents())
    assert not any(rig.maps.counts)


@in_fake_time
async def test_agent_does_not_acknowledge_failed_service_removal(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise MapError("cilia_frontends", "delete", errno.ENOMEM)

    rig = Rig()
    await rig.apply(service_view(PODS))
    monkeypatch.setattr(rig.objects.map(maps.FRONTENDS), "delete_packed", refuse)
    rig.hear_service(None)
    waiting = asyncio.create_task(rig.reconciler.wait_realised(SHARD))
    await settle()
    await rig.reconciler.step()
    await settle()
    assert (rig.served(), waiting.done()) == (PODS, False)
    monkeypatch.undo()
    rig.reconciler.plan.touch([1])
    await rig.reconciler.step()
    await waiting


@in_fake_time
async def test_agent_acknowledges_services_only_after_pruning_stale_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan, "SLICE_SIZE", 1)
    former = Rig()
    await former.apply(service_view(PODS))
    await former.apply(service_view([], id=2, cluster_ips=("10.96.9.9",)), "default/other")
    rig = Rig(former.objects)
    waiting = asyncio.create_task(rig.reconciler.wait_realised(SHARD))
    for _ in rig.reconciler.plan.complete():
        assert not waiting.done()
        await rig.reconciler.step()
        await settle()
    await waiting


@in_fake_time
async def test_service_regains_its_id_from_service_lost_in_etcd_restore() -> None:
    rig = Rig()
    await rig.apply(service_view(PODS[:1]))
    await rig.apply(service_view(PODS[1:], "default/lost"), "default/lost")  # its shard is behind
    await rig.apply(None, "default/lost")
    assert (rig.served(), rig.reconciler.names) == (PODS[:1], {1: "default/web"})


@in_fake_time
async def test_backends_removed_by_interrupted_service_map_write_are_still_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(*_: object) -> None:
        raise MapError("cilia_frontends", "update", errno.ENOMEM)

    rig, gone = Rig(), list[structs.Backend]()
    rig.maps.backends_ended.subscribe(gone.extend)
    await rig.apply(service_view(PODS[:2]))
    monkeypatch.setattr(rig.objects.map(maps.FRONTENDS), "update_packed", refuse)
    await rig.apply(service_view({PODS[0]: Backend(1, BackendState.QUARANTINED)}))
    assert parse_packed(PODS[0]) in {each.address for each in gone}


@in_fake_time
async def test_service_change_is_acknowledged_under_continuous_churn() -> None:
    rig, view = Rig(), service_view(PODS)
    rig.hear_service(view)
    rig.hear_backends(view)
    waiting = asyncio.create_task(rig.reconciler.wait_realised(SHARD))
    for turn in range(100):
        rig.directory.feed_services({}, [f"other/{turn}-{each}" for each in range(64 if turn else 1000)])
        await settle()
        await rig.reconciler.step()
    assert waiting.done()


@in_fake_time
async def test_a_node_that_learns_its_zone_prefers_the_backends_there() -> None:
    rig = Rig()
    view = service_view(PODS[:2], balancing=Balancing(preference=Preference.SAME_ZONE))
    zoned = {key: replace(each, zone=key.address) for key, each in view.backends.items()}
    await rig.apply(view._replace(backends=zoned))
    assert rig.served() == PODS[:2]
    rig.reconciler.set_location(Place(HERE.node, PODS[1]))
    await rig.reconciler.step()
    assert rig.served() == PODS[1:2]


@in_fake_time
async def test_service_update_with_too_many_backend_ports_is_not_applied() -> None:
    rig, ports = Rig(), tuple(ServicePort(f"p{number}", 6, number) for number in range(1, 4097))
    await rig.apply(service_view(PODS[:1], ports=ports))
    assert rig.served(4096) == PODS[:1]
    await rig.apply(service_view([f"10.1.0.{number}" for number in range(1, 101)], ports=ports))
    assert rig.served(4096) == PODS[:1]
    assert "the Service's backends have 409,600 ports" in rig.reconciler.unreadable["default/web"]


@in_fake_time
async def test_unreadable_service_blocks_only_the_waits_that_concern_it() -> None:
    rig = Rig()
    await rig.apply(service_view(PODS))
    rig.reconciler.unreadable["default/bad"] = "its row is invalid"
    for name, is_done in (("default/bad", False), ("default/other", True)):
        assert await finishes_within(5, rig.reconciler.wait_services(name.__eq__, has_deletions=False)) is is_done
