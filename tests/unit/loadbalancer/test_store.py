"""Tests the loadbalancer's etcd store: races, deadlines, history, maintenance and restores."""

import asyncio
from itertools import count
from typing import Any

import pytest

from cilia.contracts.history import HistoryQuery
from cilia.contracts.ids import NodeName
from cilia.contracts.loadbalancer import ApplyServices, DeleteServices, GetObjects, MarkBackend, ReportHealth
from cilia.contracts.services import BackendKey, BackendState
from cilia.runtime.concurrency.deadline import DeadlineExceeded, use_deadline
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import Limits, Txn, TxnResult
from cilia.store.replica.history import History
from laboratory.balancing.manifests import address_pool
from services.loadbalancer.changes.store import PRECEDENCE_SECONDS
from tests.fakes.clock import in_fake_time, now
from tests.fakes.etcd import FakeEtcd
from tests.unit.loadbalancer.replica import running
from tests.unit.loadbalancer.world import CHECKED, KEYS, balancer, endpoint_slice, pool, service, text_of


class SlowEtcd(FakeEtcd):
    """etcd to which a transaction takes the longer the more it has."""

    async def txn(self, txn: Txn) -> TxnResult:
        await asyncio.sleep(0.01 * len(txn.success) ** 2 * bool(txn.compares))
        return await super().txn(txn)


@in_fake_time
async def test_racing_replicas_assign_lb_ip_only_once() -> None:
    """The etcd transaction, not a replica's memory, keeps addresses unique."""
    async with running(SlowEtcd()) as one, running(one.etcd) as other:
        await one.apply(pool(1, 1))
        await asyncio.gather(one.apply(balancer("a")), other.apply(balancer("b")))
        rows = (await other.rows()).values()
        assert sorted(row.balancer_ips for row in rows) == [(), ("203.0.113.1",)]
        assert {row.id for row in rows} == {1, 2}
        assert one.etcd.value(KEYS.precedence) is None


@in_fake_time
async def test_large_service_change_is_not_starved_by_small_changes() -> None:
    async with running(SlowEtcd()) as one, running(one.etcd) as other:

        async def churn() -> None:
            for port in count(1):
                await other.apply(service(port=port))

        other.tasks.append(asyncio.create_task(churn()))
        async with asyncio.timeout(10):
            await one.apply(*map(service, "abcde"))
        assert (await one.rows()).keys() == {"web", *"abcde"}


@in_fake_time
async def test_write_precedence_lock_of_dead_replica_delays_only_first_service_apply() -> None:
    async with running() as replica:
        replica.etcd.set(KEYS.precedence, b"")
        await replica.apply(service("a"))
        await replica.apply(service("b"))
        assert PRECEDENCE_SECONDS <= now() < 2 * PRECEDENCE_SECONDS


@in_fake_time
async def test_load_balancer_dry_run_returns_objects_without_storing_them() -> None:
    async with running() as replica:
        await replica.apply(service())
        revision = replica.etcd.revision
        (change,) = (await replica.apply(service(port=81), dry_run=True)).changes
        assert ("80" in change.before, "81" in change.after, replica.etcd.revision) == (True, True, revision)


@in_fake_time
async def test_service_change_is_not_stored_after_request_deadline() -> None:
    async with running(SlowEtcd()) as replica:
        with use_deadline(now() + 0.1), pytest.raises(DeadlineExceeded):
            await replica.apply(service())
        assert await replica.rows() == {}


@pytest.mark.parametrize("dry_run", [False, True])
@in_fake_time
async def test_service_apply_over_etcd_transaction_limit_is_rejected_entirely(dry_run: bool) -> None:
    async with running() as replica:
        replica.etcd.limits = Limits(16, 100_000)
        with pytest.raises(
            Refused, match=r"8 objects are too many for one request: .*max-txn-ops.*nothing was changed"
        ):
            await replica.apply(*map(service, "abcdefgh"), dry_run=dry_run)
        assert await replica.rows() == {}


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"text": ""}, "text"),
        ({"text": text_of(service(port=0))}, "port"),
        *(({each: "\x1b"}, each) for each in ("author", "message", "source")),
    ],
)
@in_fake_time
async def test_invalid_load_balancer_request_error_names_the_field(fields: dict[str, Any], field: str) -> None:
    async with running() as replica:
        with pytest.raises(Refused) as refused:
            await replica.requests.apply(ApplyServices(**{"text": text_of(service())} | fields))
        assert refused.value.problem.field.endswith(field)


@in_fake_time
async def test_load_balancer_history_records_author_and_change() -> None:
    async with running() as replica:
        first = await replica.apply(service(), author="ann", message="launch")
        await replica.apply(service(), service("other"))
        await replica.requests.override_backend(MarkBackend("shop/web", "p2", BackendState.MAINTENANCE, author="bob"))
        await replica.requests.delete(DeleteServices(("Service/shop/web",), "cy"))
        rows = (await History(replica.etcd, KEYS.service_revisions).list(HistoryQuery("shop/web"))).rows
        told = [(row.change.author, row.change.cause) for row in rows]
        assert told == [("cy", "delete"), ("bob", "mark p2 maintenance"), ("ann", "apply")]
        assert (rows[2].revision, rows[2].change.message) == (first.revision, "launch")
        assert rows[0].change.steps[0].before == rows[2].change.steps[0].after != ""


@in_fake_time
async def test_applied_lb_objects_are_immediately_readable_on_other_replica() -> None:
    async with running() as one, running(one.etcd) as other:
        await one.apply(pool(), pool(20, 29, "spare"), balancer(), endpoint_slice(), author="ann")
        got = await other.requests.get(GetObjects("shop/web"))
        assert [(each.spec.name, each.author) for each in got.objects] == [("web", "ann"), ("part", "ann")]
        assert (await other.requests.get(GetObjects())).used == {"public": 1, "spare": 0}
        with pytest.raises(Refused, match="not_found: shop/x is not a known Service"):
            await other.requests.get(GetObjects("shop/x"))


@in_fake_time
async def test_backend_quarantine_stays_in_etcd_until_its_pod_is_deleted() -> None:
    key = BackendKey("shop/web", "10.244.1.2", (80,))
    async with running() as first:
        await first.apply(service("web", CHECKED))
        await first.rows()
        await first.requests.report_health(ReportHealth(NodeName("n1"), (key, BackendKey("x", "nonsense", ()))))
    async with running(first.etcd) as second:
        await asyncio.sleep(2)
        assert second.informer.cache.tables.backends[key].state is BackendState.QUARANTINED
        second.etcd.remove(KEYS.endpoints + "n1/2")
        await asyncio.sleep(2)
        assert second.etcd.keys(KEYS.marks) == []


@in_fake_time
async def test_pending_service_gets_lb_ip_once_node_stops_using_that_address() -> None:
    async with running() as replica:
        changed = await replica.apply(address_pool(blocks=[{"cidr": "192.0.2.2/32"}]), balancer())
        await asyncio.sleep(40)
        assert replica.etcd.revision == changed.revision
        replica.etcd.remove(KEYS.nodes + "n2")
        await asyncio.sleep(40)
        assert (await replica.rows())["web"].balancer_ips == ("192.0.2.2",)


@in_fake_time
async def test_services_match_backup_after_etcd_restore() -> None:
    async with running() as replica:
        await replica.apply(service("kept"))
        before, backup = await replica.rows(), replica.etcd.back_up()
        lost = await replica.apply(service("lost"), service("kept", port=81))
        await replica.rows()
        replica.etcd.restore(backup)
        with pytest.raises(Unavailable):
            await replica.apply(service("lost"))
        await asyncio.sleep(10)
        assert await replica.rows() == before
        assert (await replica.apply(service("new"))).revision > lost.revision


@in_fake_time
async def test_concurrent_health_reports_from_fallback_nodes_keep_last_backend_active() -> None:
    async with running() as one, running(one.etcd) as other:
        one.etcd.set(KEYS.stale + "n1", b"[1]")
        await one.apply(service("web", CHECKED, backends=["10.244.1.3"]))
        await asyncio.sleep(1)
        backends = one.informer.cache.tables.backends
        first, second = (ReportHealth(NodeName("n2"), (key,)) for key in backends)
        await asyncio.gather(one.requests.report_health(first), other.requests.report_health(second))
        await one.rows()
        assert sorted(row.state for row in backends.values()) == [BackendState.ACTIVE, BackendState.QUARANTINED]


@in_fake_time
async def test_applying_lb_ip_pool_with_namespace_warns_that_namespace_is_ignored() -> None:
    async with running(FakeEtcd()) as replica:
        changed = await replica.apply(pool() | {"metadata": {"name": "public", "namespace": "shop"}})
        assert "metadata.namespace: 'shop': has no effect" in changed.warnings[0]
        assert not (await replica.apply(pool())).warnings
