"""Tests policy changes while etcd is contended, unavailable or full."""

import asyncio
import zlib
from collections.abc import Iterable

import msgspec
import pytest
from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector, RulePath, Side, VerdictReason
from cilia.contracts.history import HistoryQuery, RollbackPolicies
from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.policies import ApplyPolicies, ChangeAction, DeletePolicies, NodeForecast, PolicyFile, SyncPolicies
from cilia.contracts.tables import PolicyObject
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import Record, Txn, put
from cilia.store.replica.history import History
from services.policy.changes.errors import ATTEMPTS
from services.policy.changes.store import Store
from services.policy.history.revisions import documents_at, find_origin
from services.policy.requests import blame
from services.policy.resolution.dry_run import DesiredPolicies
from tests.fakes.clock import in_fake_time
from tests.fakes.etcd import FakeEtcd
from tests.unit.policy.stores import Admitted, none_listed, reserve_nothing, store_in

KEYS = Keys("test")


def key(name: str) -> str:
    return f"CiliumNetworkPolicy/x/{name}"


def row(name: str, document: str = "{}", author: str = "") -> PolicyObject:
    return PolicyObject("CiliumNetworkPolicy", "x", name, document, author)


@in_fake_time
async def test_policy_change_fails_as_busy_after_repeated_conflicts() -> None:
    etcd = FakeEtcd()
    store = store_in(etcd, KEYS)

    def win() -> None:
        etcd.set(KEYS.policy(key("a")), msgspec.json.encode(row("a", str(etcd.revision))))

    etcd.before_txn += [win] * (2 * ATTEMPTS)
    with pytest.raises(Refused, match=rf"busy.*other changes of the same policies {ATTEMPTS} times"):
        await store.apply([row("a")])


async def test_policy_change_is_recomputed_after_etcd_transaction_conflict() -> None:
    etcd = FakeEtcd()
    store = store_in(etcd, KEYS)
    etcd.before_txn.append(lambda: etcd.set(KEYS.policy(key("a")), msgspec.json.encode(row("a", "[]"))))
    changed = await store.apply([row("a")])
    assert [each.action for each in changed.changes] == [ChangeAction.CHANGED]
    assert changed.revision == etcd.revision


async def test_unchanged_policy_causes_no_etcd_transaction() -> None:
    etcd = FakeEtcd()
    first = await store_in(etcd, KEYS).apply([row("a")])
    known = Store(etcd, KEYS, Admitted(), reserve_nothing, {}, none_listed)
    again = await known.apply([row("a")])
    assert (again.revision, etcd.revision) == (first.revision, first.revision)


async def test_policy_is_not_stored_if_etcd_or_identity_service_is_down() -> None:
    etcd = FakeEtcd()

    async def refuse(_: object) -> None:
        raise Unavailable("identity", "nobody serves 'prefixes'")

    with pytest.raises(Unavailable, match="identity"):
        await Store(etcd, KEYS, Admitted(), refuse, {}, none_listed).apply([row("a")])
    etcd.away = True
    with pytest.raises(Unavailable, match="etcd"):
        await store_in(etcd, KEYS).apply([row("a")])
    assert etcd.keys() == []


async def test_failed_policy_change_is_removed_from_map_usage_estimate() -> None:
    etcd, admission = FakeEtcd(), Admitted()
    store, wanted = Store(etcd, KEYS, admission, reserve_nothing, {}, none_listed), {key("a"): row("a")}
    await store.apply([row("a")], ApplyPolicies("", dry_run=True))
    assert (admission.forecasts, admission.withdrawn) == ([wanted], [])
    etcd.failures.append(Unavailable("etcd", "away"))
    with pytest.raises(Unavailable):
        await store.apply([row("a")])
    assert admission.withdrawn == [wanted]
    etcd.before_txn.append(lambda: etcd.set(KEYS.policy(key("a")), msgspec.json.encode(row("a", "of a rival"))))
    await store.apply([row("a")])
    assert (admission.forecasts, admission.withdrawn) == ([wanted], [wanted, wanted])


async def test_policy_cidrs_get_identities_before_capacity_check_except_in_dry_run() -> None:
    acts: list[str] = []

    class Noted(Admitted):
        async def admit(self, desired: DesiredPolicies) -> tuple[NodeForecast, ...]:
            acts.append("try")
            return ()

    async def reserve(prefixes: Iterable[str]) -> None:
        acts.extend(prefixes)

    store = Store(FakeEtcd(), KEYS, Noted(), reserve, {}, none_listed)
    wanted = [replace(row("a"), prefixes=("192.0.2.0/24",))]
    await store.apply(wanted, ApplyPolicies("", dry_run=True))
    assert acts == []
    await store.apply(wanted)
    assert acts == ["192.0.2.0/24", "try"]


async def test_policy_sync_makes_policies_that_it_manages_match_files() -> None:
    etcd = FakeEtcd()
    store = store_in(etcd, KEYS)
    mine = {key(name): replace(row(name), owner="repo", file=f"{name}.yaml") for name in "ab"}
    await store.sync(SyncPolicies("repo", ()), mine)
    synced = await store.sync(SyncPolicies("repo", (PolicyFile("a.yaml", ""),)), {key("a"): mine[key("a")]})
    assert {each.key: each.action for each in synced.changes} == {key("b"): ChangeAction.DELETED}
    before = etcd.revision
    again = await store.sync(SyncPolicies("repo", ()), {key("a"): mine[key("a")]})
    assert (etcd.revision, {each.action for each in again.changes}) == (before, {ChangeAction.UNCHANGED})


async def test_policy_rollback_reaches_any_retained_revision() -> None:
    etcd = FakeEtcd()
    store = store_in(etcd, KEYS)
    one = await store.apply([row("a", "1")])
    await store.apply([row("a", "2"), row("b", "2")])
    await store.delete(DeletePolicies((key("a"),)))
    back = await store.rollback(RollbackPolicies(one.revision))
    assert {each.key: each.action for each in back.changes} == {
        key("a"): ChangeAction.CREATED,
        key("b"): ChangeAction.DELETED,
    }
    with pytest.raises(Refused, match=f"starts at revision {one.revision};"):
        await store.rollback(RollbackPolicies(Revision(one.revision - 2)))
    await store.rollback(RollbackPolicies(Revision(one.revision - 1)))
    assert not etcd.keys(KEYS.policies), "the first change is undone, too"
    with pytest.raises(Refused, match="the history of policies is empty"):
        await store_in(FakeEtcd(), KEYS).rollback(RollbackPolicies(Revision(1)))


async def test_policy_history_lists_the_newest_first_with_author_and_cause() -> None:
    etcd = FakeEtcd()
    store, history = store_in(etcd, KEYS), History(etcd, KEYS.policy_revisions)
    await store.apply([row("a", "1", "ann")])
    second = await store.apply([row("b", "1", "bob")])
    await store.delete(DeletePolicies((key("a"),), author="cid"))
    listed = await history.list(HistoryQuery())
    assert [(each.change.author, each.change.cause) for each in listed.rows] == [
        ("cid", "delete"),
        ("bob", "apply"),
        ("ann", "apply"),
    ]
    assert [each.revision for each in (await history.list(HistoryQuery(key("b")))).rows] == [second.revision]
    (one,) = (await history.list(HistoryQuery(revision=second.revision, brief=True))).rows
    assert one.change.steps[0].after == ""
    with pytest.raises(Refused, match="revision 99 is unknown"):
        await history.list(HistoryQuery(revision=Revision(99)))


@pytest.mark.parametrize("value", [b"", b"garbage", zlib.compress(b"{}"), zlib.compress(b"\xff")])
async def test_corrupt_policy_revision_blocks_only_rollbacks_across_it(value: bytes) -> None:
    etcd = FakeEtcd()
    store, history = store_in(etcd, KEYS), History(etcd, KEYS.policy_revisions)
    first = await store.apply([row("a", "1")])
    await etcd.txn(Txn((), [put(f"{KEYS.policy_revisions}{7:020}-x", value)]))
    third = await store.apply([row("a", "3")])
    await store.apply([row("a", "4")])
    listed = (await history.list(HistoryQuery())).rows
    assert [(each.change.cause, len(each.change.steps)) for each in listed] == [
        ("apply", 1),
        ("apply", 1),
        ("damaged: it can't be read", 0),
        ("apply", 1),
    ]
    assert listed[2].change.applied_ns == 7
    with pytest.raises(Refused, match=f"revision {listed[2].revision} of the policy history is damaged"):
        await store.rollback(RollbackPolicies(first.revision))
    await store.rollback(RollbackPolicies(third.revision))
    assert documents_at(await history.read(), third.revision) == {key("a"): "3"}


async def test_policy_history_pruning_reads_etcd_keys_without_values() -> None:
    class Counted(FakeEtcd):
        read_bytes = 0

        async def range(
            self, prefix: str, *, revision: int = 0, page: int = 0, keys_only: bool = False
        ) -> tuple[list[Record], int]:
            records, at = await super().range(prefix, revision=revision, page=page, keys_only=keys_only)
            self.read_bytes += sum(len(record.value) for record in records)
            return records, at

    etcd = Counted()
    for number in range(3):
        await store_in(etcd, KEYS).apply([row("a", str(number))])
    etcd.read_bytes = 0
    assert (await History(etcd, KEYS.policy_revisions).prune(1), etcd.read_bytes) == (2, 0)


@in_fake_time
async def test_policy_leader_prunes_oldest_revisions() -> None:
    etcd, leads = FakeEtcd(), [False]
    store, history = store_in(etcd, KEYS), History(etcd, KEYS.policy_revisions)
    for number in range(5):
        await store.apply([row("a", str(number))])
    assert await history.prune(3) == 2
    assert [each.change.steps[0].after for each in await history.read()] == ["2", "3", "4"]
    loop = asyncio.create_task(history.prune_while_leader(lambda: leads[0]))
    await asyncio.sleep(600)
    leads[0] = True
    await asyncio.sleep(600)
    assert len(await history.read()) == 3
    loop.cancel()


async def test_policy_history_returns_past_policies_and_author_of_each_rule() -> None:
    etcd = FakeEtcd()
    store, history = store_in(etcd, KEYS), History(etcd, KEYS.policy_revisions)
    made = await store.apply([row("a", '{"spec": {"ingress": [{"x": 1}, {"y": 1}]}}', "ann")])
    await store.apply([row("a", '{"spec": {"ingress": [{"x": 2}, {"y": 1}]}}', "bob")])
    rows = await history.read()
    assert documents_at(rows, made.revision) == {key("a"): '{"spec": {"ingress": [{"x": 1}, {"y": 1}]}}'}
    origins = [find_origin(rows, key("a"), path) for path in ("spec.ingress[0]", "spec.ingress[1]", "", "spec.egress")]
    assert [origin and origin.change.author for origin in origins] == ["bob", "ann", "bob", None]

    async def explain(request: ExplainFlow) -> Explained:
        path = RulePath(key("a"), "spec.ingress[1]")
        side = Side(Direction.INGRESS, "web", True, VerdictReason.RULE, (path, path), (key("a"),))
        other = Side(Direction.EGRESS, "db", True, VerdictReason.OPEN)
        return Explained("web", "db", "TCP", 80, True, other, side)

    flow = ExplainFlow(PeerSelector("web"), PeerSelector("db"), "80/TCP")
    blamed = await blame(history, explain, flow)
    assert [(each.rule, each.row and each.row.change.author) for each in blamed.origins] == [
        ("spec.ingress[1]", "ann"),
        ("", "bob"),
    ]
