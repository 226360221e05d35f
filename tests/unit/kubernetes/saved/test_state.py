"""Tests saving and writing back, with a fake API server and a fake etcd."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import count

import msgspec
import pytest
from aiohttp import web

from cilia.contracts.catalog import all_calls
from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.policies import POLICY_DELETE, ChangeAction, DeletePolicies, PoliciesChanged, PolicyChange
from cilia.contracts.saved_state import DAMAGED, Reached, problem_key, reached_key, request_key, unsaved_source
from cilia.contracts.servers import SERVERS_CONFIG_MAP, SERVERS_FILE, Servers
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Txn, put
from cilia.store.replica import saving
from cilia.store.replica.barrier import Barrier
from cilia.store.replica.marks import Marks, Step, put_mark
from laboratory.kubernetes.fake_api.server import Call, FakeApiServer
from laboratory.wait import wait_until
from services.kubernetes.api.client import Client, connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.saved import secrets, state
from services.kubernetes.saved.choice import SavedKeys
from services.kubernetes.saved.state import EtcdEmptied, SavedState
from tests.fakes.clock import end
from tests.fakes.etcd import FakeEtcd

KEYS = Keys("one")
POLICY = KEYS.policies + "NetworkPolicy/shop/web"
_IDS = count(1)


class Epoch(FakeEtcd):
    """The etcd of one epoch."""

    seen_cluster_id = 0

    def __init__(self) -> None:
        super().__init__()
        self.seen_cluster_id = next(_IDS)
        self.name = f"epoch{self.seen_cluster_id}"

    @property
    def saved(self) -> dict[str, bytes]:
        return SavedKeys("one").select((key, each.value) for key, each in self.records.items())

    @property
    def marks(self) -> Marks:
        return Marks(KEYS, (self.records[key] for key in self.keys(KEYS.histories)))

    def apply_large_change(self) -> None:
        data = random.Random(self.revision)
        self.apply(Txn((), [put(f"{POLICY}{number}", data.randbytes(500)) for number in range(4)]))

    async def wait_saved(self) -> None:
        source = unsaved_source(self.seen_cluster_id, self.set(request_key(KEYS, "policy"), b""))
        await wait_until(
            lambda: msgspec.json.decode(self.value(reached_key(KEYS)) or b"{}", type=Reached).covers(source)
        )


@dataclass
class Manager:
    api: FakeApiServer
    client: Client

    def __post_init__(self) -> None:
        self.state = SavedState(self.client, namespace="cilia", cluster="one")

    def begin_epoch(self) -> Epoch:
        etcd, metadata = Epoch(), {"namespace": "cilia", "name": SERVERS_CONFIG_MAP}
        data = {SERVERS_FILE: msgspec.json.encode(Servers(epoch=etcd.name)).decode()}
        self.api.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
        return etcd

    async def rebuild(self, *, has_copy: bool = True) -> Epoch:
        etcd = self.begin_epoch()
        assert await self.state.write_back(etcd, etcd.name) is has_copy
        return etcd

    async def start(self, etcd: Epoch) -> asyncio.Task[None]:
        task = asyncio.create_task(self.state.save_changes(etcd, etcd.name))
        await etcd.wait_saved()
        return task

    @asynccontextmanager
    async def saving(self, etcd: Epoch) -> AsyncIterator[None]:
        task = await self.start(etcd)
        try:
            yield
            await etcd.wait_saved()
        finally:
            await end(task)


@pytest.fixture
async def manager(api: FakeApiServer, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Manager]:
    monkeypatch.setattr(secrets, "HEAD_BYTES", 1000)
    monkeypatch.setattr(secrets, "PART_BYTES", 1500)
    async with connect_api(ApiConfig(kubeconfig=str(api.kubeconfig))) as client:
        yield Manager(api, client)


@pytest.fixture
def etcd(manager: Manager) -> Epoch:
    """An etcd whose saved state needs two parts."""
    etcd = manager.begin_epoch()
    etcd.apply_large_change()
    return etcd


async def test_rebuilt_etcd_has_the_saved_keys_after_random_changes(manager: Manager) -> None:
    etcd, chance = await manager.rebuild(has_copy=False), random.Random(1)
    for _ in range(4):
        async with manager.saving(etcd):
            for step in range(30):
                key = f"{chance.choice((POLICY, KEYS.nodes, KEYS.secrets, KEYS.endpoints))}{chance.randrange(4)}"
                value = chance.choice((None, b"", b'{"author":"kubernetes"}', chance.randbytes(600)))
                _ = etcd.remove(key) if value is None else etcd.set(key, value)
                if step % 8 == 0:
                    await etcd.wait_saved()
        lost, etcd = etcd, await manager.rebuild()
        assert etcd.saved == lost.saved
        assert etcd.records.keys() - lost.saved.keys() == {reached_key(KEYS)}


@pytest.mark.parametrize("writes", range(5))
async def test_failure_between_secrets_leaves_a_whole_transaction(manager: Manager, etcd: Epoch, writes: int) -> None:
    task, before, numbers = await manager.start(etcd), etcd.saved, count()

    async def fail(call: Call, _: web.BaseRequest) -> web.Response | None:
        return web.Response(status=500) if call.verb != "get" and next(numbers) == writes else None

    manager.api.faults.append(fail)
    etcd.apply_large_change()
    with pytest.raises(Unavailable):
        await task
    assert "500" in (await waiter_of(etcd).warnings())[0]
    assert (await manager.rebuild()).saved == (before if writes < 3 else etcd.saved)


@pytest.mark.parametrize("requests", range(10))
async def test_leader_that_froze_at_any_request_cannot_alter_the_next_epochs_copy(
    manager: Manager, etcd: Epoch, requests: int
) -> None:
    task, numbers, frozen, thawed = await manager.start(etcd), count(), asyncio.Event(), asyncio.Event()

    async def freeze(*_: object) -> None:
        if next(numbers) == requests:
            frozen.set()
            await thawed.wait()

    manager.api.faults.append(freeze)
    etcd.apply_large_change()
    await frozen.wait()
    current = await manager.rebuild()
    current.set(POLICY, b"newer")
    await end(await manager.start(current))
    thawed.set()
    with pytest.raises(Unavailable):
        await task
    for again in (manager.state.save_changes, manager.state.write_back):
        with pytest.raises(Unavailable, match="does not name epoch"):
            await again(etcd, etcd.name)
    assert (await manager.rebuild()).saved == current.saved


async def test_emptied_etcd_does_not_replace_the_copy(manager: Manager, etcd: Epoch) -> None:
    task, before = await manager.start(etcd), etcd.saved
    await etcd.delete_prefix(KEYS.root)
    with pytest.raises(EtcdEmptied):
        await task
    with pytest.raises(EtcdEmptied):
        await manager.state.save_changes(etcd, etcd.name)
    assert (await manager.rebuild()).saved == before


async def test_restored_backup_replaces_the_copy(manager: Manager, etcd: Epoch) -> None:
    await end(await manager.start(etcd))
    restored = manager.begin_epoch()
    restored.set(POLICY, b"older")
    await end(await manager.start(restored))
    assert (await manager.rebuild()).saved == {POLICY: b"older"}


async def test_write_back_resumes_after_a_failure_and_never_undoes_later_changes(manager: Manager, etcd: Epoch) -> None:
    await end(await manager.start(etcd))
    new = manager.begin_epoch()
    new.failures = [None, Unavailable("etcd", "away")]
    with pytest.raises(Unavailable):
        await manager.state.write_back(new, new.name)
    assert await manager.state.write_back(new, new.name)
    assert new.saved == etcd.saved
    await new.delete_prefix(POLICY)
    assert await manager.state.write_back(new, new.name)
    assert not new.saved


@pytest.mark.parametrize(("suffix", "item"), [("", "head"), ("", "format"), ("-a1", "part")])
async def test_damaged_copy_is_awaited_and_kept_until_an_admin_skips_it(
    manager: Manager, etcd: Epoch, suffix: str, item: str
) -> None:
    await end(await manager.start(etcd))
    secret = manager.api.get("Secret", f"cilia/cilia-saved{suffix}")
    manager.api.apply(secret | {"data": secret["data"] | {item: "Mg=="}})
    for _ in range(2):
        new = await manager.rebuild(has_copy=False)
        assert (new.marks.sources, new.saved) == ((DAMAGED,), {})
        task = asyncio.create_task(manager.state.save_changes(new, new.name))
        await asyncio.sleep(0.05)
        await end(task)
    new.apply(Txn((), [put_mark(KEYS, "ipam", 1, Step.RETIRED, DAMAGED)]))
    await end(await manager.start(new))
    await manager.rebuild()


async def test_deleted_part_is_noticed_and_written_again(
    manager: Manager, etcd: Epoch, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state, "VERIFY_SECONDS", 0.02)
    task = await manager.start(etcd)
    manager.api.delete("Secret", "cilia/cilia-saved-a0")
    with pytest.raises(Unavailable, match="cilia-saved-a0"):
        await task
    await end(await manager.start(etcd))
    assert etcd.value(problem_key(KEYS)) is None
    assert (await manager.rebuild()).saved == etcd.saved


async def test_churn_costs_no_request_for_unsaved_keys_and_one_for_identities(
    manager: Manager, etcd: Epoch, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state, "MIN_BATCH_SECONDS", 300)
    async with manager.saving(etcd):
        manager.api.calls.clear()
        for key in (KEYS.endpoints + "node1/1", KEYS.services + "EndpointSlice/shop/web"):
            etcd.set(key, b'{"author":"kubernetes"}')
            etcd.remove(key)
        await etcd.wait_saved()
        assert not manager.api.calls
        for number in range(20):
            etcd.set(f"{KEYS.identities}{number}", b"app=web")
            await asyncio.sleep(0.001)
    assert len(manager.api.calls) == 1


def waiter_of(etcd: Epoch) -> saving.SaveWaiter:
    barrier = Barrier(etcd, KEYS, "policy")
    barrier.marks = etcd.marks
    return saving.SaveWaiter(etcd, KEYS, "policy", barrier)


async def delete_policy(etcd: Epoch, author: str = "ann", action: ChangeAction = ChangeAction.DELETED) -> None:
    async def handle(_: DeletePolicies) -> PoliciesChanged:
        return PoliciesChanged(Revision(etcd.remove(etcd.keys(POLICY)[0])), (PolicyChange(POLICY, action),))

    _, handler = waiter_of(etcd).guard_calls(POLICY_DELETE.handled_by(handle))[POLICY_DELETE.name]
    await handler(DeletePolicies((POLICY,), author=author))


async def test_users_change_is_saved_before_its_response(
    manager: Manager, etcd: Epoch, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(saving, "SAVE_SECONDS", 60)
    task = await manager.start(etcd)
    await delete_policy(etcd)
    await end(task)
    assert not etcd.marks.sources
    assert (await manager.rebuild()).saved == etcd.saved


@pytest.mark.parametrize("is_saved_later", [False, True])
async def test_recovery_awaits_a_change_only_if_it_was_never_saved(
    manager: Manager, etcd: Epoch, monkeypatch: pytest.MonkeyPatch, is_saved_later: bool
) -> None:
    monkeypatch.setattr(saving, "SAVE_SECONDS", 0)
    await end(await manager.start(etcd))
    await delete_policy(etcd)
    await delete_policy(etcd)
    (source,) = etcd.marks.sources
    assert await waiter_of(etcd).warnings() == (saving.LAGGING,)
    if is_saved_later:
        await end(await manager.start(etcd))
        assert not await waiter_of(etcd).warnings()
    for _ in range(2):  # an agent still reports the source
        new = await manager.rebuild()
        async with manager.saving(new):
            new.apply(Txn((), [put_mark(KEYS, "ipam", 1, Step.HELD), put_mark(KEYS, "ipam", 1, Step.AWAITED, source)]))
        assert new.marks.has(Step.READ, source) is is_saved_later


async def test_imports_and_requests_without_effect_do_not_wait_for_saving(etcd: Epoch) -> None:
    await delete_policy(etcd, author="kubernetes")
    await delete_policy(etcd, action=ChangeAction.UNCHANGED)
    assert not etcd.keys(KEYS.all_progress)


def test_calls_that_wait_for_saving_exist_and_include_all_with_an_author() -> None:
    waiting = {(component, name) for component, names in saving.CHANGING_CALLS.items() for name in names}
    fields = {(each.component, each.name): each.request.__struct_fields__ for each in all_calls()}
    assert {call for call in fields if "author" in fields[call]} <= waiting <= fields.keys()
