"""Tests that policy and loadbalancer keep CLI and Kubernetes objects apart, and reject a deposed
watcher.
"""

import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from cilia.contracts.history import RollbackPolicies
from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.loadbalancer import ApplyServices, DeleteServices
from cilia.contracts.origins import Fence
from cilia.contracts.policies import ApplyPolicies, DeletePolicies, SyncPolicies
from cilia.runtime.errors import Refused
from services.policy.changes.plan import by_key
from services.policy.changes.reading import PolicyReader
from services.policy.changes.store import Store
from services.policy.resolution.parse_cache import ParseCache
from services.policy.resolution.stored import StoredPolicy
from tests.fakes.clock import in_fake_time
from tests.fakes.etcd import FakeEtcd
from tests.unit.kubernetes.imports.manifests import CNP, cnp, service
from tests.unit.loadbalancer.replica import running
from tests.unit.policy.stores import store_in

KEYS = Keys("test")
WATCHER = "kubernetes"
OWNERS = pytest.mark.parametrize("name", ["policy", "loadbalancer"])


class Owner(NamedTuple):
    """Calls about the object shop/db, in versions by number."""

    etcd: FakeEtcd
    apply: Callable[[int, str, Fence | None], Awaitable[object]]
    delete: Callable[[str, Fence | None], Awaitable[object]]


def elect(etcd: FakeEtcd, owner: str = "policy") -> Fence:
    return Fence(Revision(etcd.set(KEYS.leader(WATCHER), b"a")), Revision(etcd.set(KEYS.fence(owner), b"")))


async def apply_policy(store: Store, port: int, author: str, fence: Fence | None = None, name: str = "db") -> Revision:
    request = ApplyPolicies(json.dumps(cnp(name, port)), author=author, fence=fence)
    return (await store.apply(PolicyReader(ParseCache()).read(request).rows, request)).revision


@asynccontextmanager
async def started(name: str) -> AsyncIterator[Owner]:
    if name == "policy":
        store = store_in(etcd := FakeEtcd(), KEYS)
        yield Owner(
            etcd,
            lambda *given: apply_policy(store, *given),
            lambda author, fence: store.delete(DeletePolicies((f"{CNP}/shop/db",), author, fence=fence)),
        )
        return
    async with running() as replica:

        def apply(number: int, author: str, fence: Fence | None) -> Awaitable[object]:
            text = json.dumps(service("db", "10.96.0.7", 30_000 + number))
            return replica.requests.apply(ApplyServices(text, author=author, fence=fence))

        yield Owner(
            replica.etcd,
            apply,
            lambda author, fence: replica.requests.delete(DeleteServices(("Service/shop/db",), author, fence=fence)),
        )


@OWNERS
@in_fake_time
async def test_cli_and_kubernetes_cannot_modify_each_others_objects(name: str) -> None:
    async with started(name) as owner:
        watcher, person = (WATCHER, elect(owner.etcd, name)), ("ann", None)
        for first, second, words in ((watcher, person, "with kubectl"), (person, watcher, "by ann with cilia")):
            await owner.apply(1, *first)
            for number in (1, 2):
                with pytest.raises(Refused, match=f"conflict: .*shop/db .*{words}"):
                    await owner.apply(number, *second)
            with pytest.raises(Refused, match=f"conflict: .*{words}"):
                await owner.delete(*second)
            await owner.apply(2, *first)
            await owner.delete(*first)


@OWNERS
@in_fake_time
async def test_kubernetes_watcher_cannot_write_without_current_leader_fencing_token(name: str) -> None:
    """A deposed Kubernetes watcher, or a delayed request of the current one, cannot write."""
    async with started(name) as owner:
        with pytest.raises(Refused, match="forbidden"):
            await owner.apply(1, WATCHER, Fence(Revision(0), Revision(0)))
        former, newest = elect(owner.etcd, name), elect(owner.etcd, name)
        await owner.apply(1, WATCHER, newest)
        stale = (None, replace(newest, term=former.term), replace(newest, token=former.token))
        for fence in stale:
            with pytest.raises(Refused, match="forbidden"):
                await owner.apply(2, WATCHER, fence)
            with pytest.raises(Refused, match="forbidden"):
                await owner.delete(WATCHER, fence)
        await owner.etcd.delete(KEYS.leader(WATCHER))
        with pytest.raises(Refused, match="forbidden"):
            await owner.delete(WATCHER, newest)


@in_fake_time
async def test_policy_rollback_does_not_change_policies_from_kubernetes() -> None:
    store = store_in(etcd := FakeEtcd(), KEYS)
    fence = elect(etcd)
    for name, author in (("own", "ann"), ("moved", "ann"), ("changed", WATCHER), ("deleted", WATCHER)):
        revision = await apply_policy(store, 1, author, fence, name)
    await store.delete(DeletePolicies((f"{CNP}/shop/moved",), "ann"))
    await store.delete(DeletePolicies((f"{CNP}/shop/deleted",), WATCHER, fence=fence))
    for name, author in (("own", "ann"), ("moved", WATCHER), ("changed", WATCHER), ("new", WATCHER)):
        await apply_policy(store, 2, author, fence, name)
    changed = await store.rollback(RollbackPolicies(revision, "ann"))
    assert [(each.key, each.action) for each in changed.changes] == [(f"{CNP}/shop/own", "changed")]


@in_fake_time
async def test_directory_sync_neither_adopts_nor_prunes_kubernetes_policies() -> None:
    store = store_in(etcd := FakeEtcd(), KEYS)
    await apply_policy(store, 1, WATCHER, elect(etcd))
    rows = PolicyReader(ParseCache()).read(ApplyPolicies(json.dumps(cnp()), author="ann")).rows
    request = SyncPolicies("git", (), adopt=True, author="ann")
    with pytest.raises(Refused, match="with kubectl"):
        await store.sync(request, by_key([replace(row, owner="git") for row in rows]))
    assert not (await store.sync(request, {})).changes


@in_fake_time
async def test_lagging_replica_accepts_policy_named_like_deleted_kubernetes_policy() -> None:
    (row,) = PolicyReader(ParseCache()).read(ApplyPolicies(json.dumps(cnp()), author=WATCHER)).rows
    store = store_in(FakeEtcd(), KEYS, {f"{CNP}/shop/db": StoredPolicy(row, Revision(1))})
    assert await apply_policy(store, 1, "ann")
