"""Tests the gateways' tables, their status, and the waits and warnings of their changes."""

import asyncio
from collections import deque
from itertools import count, islice
from types import SimpleNamespace

from msgspec.json import encode

from cilia.contracts.gateway_secrets import MISSING, SecretCheck, access_keys, check_keys
from cilia.contracts.gateways import GATEWAY_WORKLOADS, GatewayKey
from cilia.contracts.loadbalancer import GetObjects
from cilia.contracts.tables import ONE_SHARD
from cilia.model.balancing.parse import parse_objects
from cilia.model.gateway.inputs import GatewaySettings
from cilia.runtime.concurrency.notify import Broadcast
from cilia.store.replica.marks import Step
from cilia.table.subscriber import ALL, TableSubscriber
from services.loadbalancer.gateways.admission import warn_about_state
from services.loadbalancer.gateways.reports import GRACE_SECONDS
from tests.fakes.clock import in_fake_time, now
from tests.unit.loadbalancer.gateways import EDGE, EDGE_KEY, Scene, gateway, route, serving
from tests.unit.loadbalancer.replica import running
from tests.unit.loadbalancer.world import KEYS, pool, service, text_of

SITE = "HTTPRoute/shop/site"


async def assert_new_replica_agrees(scene: Scene) -> None:
    await asyncio.sleep(1)
    async with running(scene.etcd) as other:
        for table in ("parts", "workloads", "statuses", "problems"):
            assert getattr(other.gateways.tables, table) == getattr(scene.tables, table)


def publish(scene: Scene) -> None:
    replica, leader = scene.replica, SimpleNamespace(leading=True, changed=Broadcast())
    replica.tasks.append(asyncio.create_task(replica.gateways.publish(leader)))


REPORTS = KEYS.loadbalancer + "gateway-reports/"


@in_fake_time
async def test_nothing_about_gateways_is_stored_or_sent_without_gateways():
    async with serving(is_started=False) as scene:
        publish(scene)
        await scene.wait(await scene.apply(service()))
        await asyncio.sleep(30)
        assert not [each for each in scene.replica.bus._broker.subjects_sent() + scene.etcd.keys() if "gateway" in each]


@in_fake_time
async def test_gateway_is_programmed_only_with_replicas_and_an_address():
    async with serving(is_started=False) as scene:
        changed = await scene.apply(gateway())
        assert "does not exist yet" in str((await scene.wait(changed)).reasons)
        await scene.start_replicas()
        assert "has no address" in str((await scene.wait(changed)).reasons)
        assert not scene.programmed.status
        await scene.apply(pool())
        assert (await scene.wait(changed)).complete
        assert (scene.programmed.status, scene.tables.statuses[EDGE_KEY].addresses) == (True, ("203.0.113.1",))
        assert not [*warn_about_state(scene.tables)]
        await assert_new_replica_agrees(scene)


@in_fake_time
async def test_route_changes_and_an_agents_restart_write_no_gateway_report():
    async with serving() as scene:
        before = await scene.etcd.get(REPORTS + EDGE)
        for number in range(3):
            scene.silent = {"n1"}
            changed = await scene.apply(route(f"r{number}"))
            await asyncio.sleep(GRACE_SECONDS / 2)
            scene.silent = set()
            assert [each.node for each in (await scene.wait(changed)).nodes] == ["n1", "n2"]
            await asyncio.sleep(10)
        assert scene.programmed.status
        assert await scene.etcd.get(REPORTS + EDGE) == before


@in_fake_time
async def test_frozen_replica_is_named_by_waits_and_later_by_the_status():
    async with serving() as scene:
        scene.frozen = {"n2"}
        assert (await scene.wait(await scene.apply(service("unrelated")))).complete
        for change in (scene.apply(route("new")), scene.apply(service(sessionAffinity="ClientIP")), scene.delete(SITE)):
            realised = await scene.wait(await change)
            assert (realised.complete, realised.stragglers) == (False, ("n2",))
            assert "replica edge-n2" in realised.reasons[0]
        await asyncio.sleep(GRACE_SECONDS)
        assert not scene.programmed.status
        assert "replica edge-n2" in next(warn_about_state(scene.tables))
        scene.frozen = set()
        await asyncio.sleep(6)
        assert scene.programmed.status


@in_fake_time
async def test_changed_listener_is_pending_until_all_replicas_have_it():
    async with serving() as scene:
        scene.frozen = {"n2"}
        changed = await scene.apply(gateway(hostname="a.test"))
        assert (await scene.wait(changed)).stragglers == ("n2",)
        assert (scene.programmed.status, scene.programmed.reason) == (False, "Pending")
        scene.frozen = set()
        assert (await scene.wait(changed)).complete
        assert scene.programmed.status


@in_fake_time
async def test_route_that_envoy_refuses_fails_only_its_own_status_and_wait():
    async with serving() as scene:
        scene.refused = {"HTTPRoute/shop/bad": "too complex"}
        assert "too complex" in str((await scene.wait(await scene.apply(route("bad")))).reasons)
        assert (await scene.wait(await scene.apply(route("good")))).complete
        assert [*scene.tables.problems] == ["HTTPRoute/shop/bad"]
        assert scene.programmed.status


@in_fake_time
async def test_dry_runs_warn_about_broken_references_and_change_no_gateway():
    async with serving() as scene:
        orphan = await scene.apply(route("orphan", parent="typo"))
        assert "shop/typo" in str(orphan.warnings)
        assert (await scene.wait(orphan)).reasons == orphan.warnings
        assert not (await scene.apply(route(backend="next"), service("next"), dry_run=True)).warnings
        for key in (EDGE_KEY, "Service/shop/web"):
            assert f"this change affects {SITE}" in str((await scene.delete(key, dry_run=True)).warnings)
        changed = await scene.apply(route("other", backend="next"))
        assert "shop/next" in str(changed.warnings)
        assert (await scene.wait(changed)).reasons == changed.warnings
        await assert_new_replica_agrees(scene)


@in_fake_time
async def test_edit_of_a_route_keeps_its_age_and_raises_its_generation(monkeypatch):
    monkeypatch.setattr("time.time_ns", count(10**18, 10**9).__next__)
    async with serving() as scene:
        created = scene.tables.parts[GatewayKey(EDGE, SITE)].value.created_seconds
        actions = [(await scene.apply(route(hostnames=["a.test"]))).changes[0].action for _ in range(2)]
        assert (actions, scene.tables.statuses[SITE].generation) == (["changed", "unchanged"], 2)
        assert scene.tables.parts[GatewayKey(EDGE, SITE)].value.created_seconds == created > 0
        assert "a.test" in (await scene.replica.requests.get(GetObjects(kinds=("HTTPRoute",)))).documents[SITE].document


@in_fake_time
async def test_unchecked_secret_closes_no_listener_but_a_missing_one_does():
    async with serving() as scene:
        assert "not checked secret shop/a" in str((await scene.wait(await scene.apply(gateway("shop/a")))).reasons)
        assert not any(each.is_closed for each in scene.tables.listeners[EDGE].values())
        for check, closed in ((SecretCheck(MISSING), ["a"]), (SecretCheck(warning="it expires"), [])):
            scene.etcd.set(check_keys(KEYS) + "shop/a", encode(check))
            await assert_new_replica_agrees(scene)
            assert [each.name for each in scene.tables.listeners[EDGE].values() if each.is_closed] == closed
        assert scene.tables.statuses[EDGE_KEY].warnings == ("it expires",) == (*warn_about_state(scene.tables),)
        await scene.delete(EDGE_KEY)
        await asyncio.sleep(1)
        assert not scene.etcd.keys(access_keys(KEYS)) + scene.etcd.keys(REPORTS)


@in_fake_time
async def test_gateway_settings_of_the_leader_apply_on_all_replicas():
    async with serving() as scene:
        scene.tables.own_settings = GatewaySettings(trusted_hops=2)
        scene.replica.gateways.publisher.records_due.set()
        await assert_new_replica_agrees(scene)
        assert scene.tables.parts[GatewayKey(EDGE)].value.trusted_hops == 2
        assert scene.programmed.status


@in_fake_time
async def test_component_keeps_gateway_workloads_while_a_restored_etcd_lacks_them():
    async with serving(is_started=False) as scene:
        backup, barrier = scene.etcd.back_up(), scene.replica.informer.barrier
        publish(scene)
        table = TableSubscriber(scene.replica.bus, GATEWAY_WORKLOADS, ALL, clock=now)
        scene.replica.tasks.append(asyncio.create_task(table.run()))
        await scene.apply(gateway())
        await table.wait_until(lambda: EDGE in table.rows(ONE_SHARD))
        scene.etcd.restore(backup)
        await asyncio.sleep(60)
        assert (barrier.is_recovering, scene.tables.workloads, [*table.rows(ONE_SHARD)]) == (True, {}, [EDGE])
        await scene.apply(gateway("shop/a"))
        await barrier.mark(scene.etcd.history, Step.RELEASED)
        await asyncio.sleep(15)
        assert table.rows(ONE_SHARD)[EDGE].secrets == scene.tables.access[EDGE].secrets == ("shop/a",)


@in_fake_time
async def test_abandoned_previews_leave_no_trace_in_the_tables_of_gateways():
    async with serving() as scene:
        edits = text_of(gateway(hostname="a.test"), route(backend="next"), route("new"), service("next"))
        desired = {each.spec.key: each for each in parse_objects(edits)} | {"Service/shop/web": None}
        for steps in range(1, 16):
            deque(islice(scene.tables.preview(desired), steps))
            await scene.apply(route("other", backend=("web", "next")[steps % 2]))
            await assert_new_replica_agrees(scene)
