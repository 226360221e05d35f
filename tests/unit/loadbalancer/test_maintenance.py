"""Tests the loadbalancer's background maintenance during a recovery."""

import asyncio

from cilia.contracts.loadbalancer import MarkBackend
from cilia.contracts.services import BackendState
from cilia.store.kvstore import Txn
from cilia.store.replica.marks import Step, put_mark
from laboratory.balancing.manifests import service
from tests.fakes.clock import in_fake_time
from tests.unit.loadbalancer.replica import running
from tests.unit.loadbalancer.world import KEYS


@in_fake_time
async def test_leader_replaces_the_stored_external_networks_with_its_own_setting() -> None:
    async with running() as replica:
        await replica.apply(service(externalIPs=["198.51.100.1"]))
        await replica.etcd.put(KEYS.external_networks, b'["0.0.0.0/0"]')
        await asyncio.sleep(5)
        assert replica.informer.cache.stored_networks == ()
        assert replica.informer.cache.tables.services["shop/web"].outside_ips == ("198.51.100.1",)


@in_fake_time
async def test_override_of_a_missing_backend_is_kept_until_the_recovery_ends() -> None:
    async with running() as replica:
        await replica.apply(service())
        await replica.requests.override_backend(MarkBackend("shop/web", "p2", BackendState.MAINTENANCE))
    etcd = replica.etcd
    await etcd.delete_prefix(KEYS.endpoints)
    etcd.apply(Txn((), [put_mark(KEYS, "ipam", 1, Step.HELD)]))
    async with running(etcd):
        await asyncio.sleep(5)
        assert etcd.keys(KEYS.marks)
        etcd.apply(Txn((), [put_mark(KEYS, "ipam", 1, Step.RELEASED)]))
        await asyncio.sleep(5)
        assert not etcd.keys(KEYS.marks)
