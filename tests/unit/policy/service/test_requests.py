"""Tests requests to the policy component, with an in-memory store."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from cilia.contracts.keys import Keys
from cilia.contracts.policies import ApplyPolicies, ChangeAction, DeletePolicies, NamePolicies, PolicyFile, SyncPolicies
from cilia.contracts.tables import policy_cookie
from cilia.errors import Refused
from cilia.owner.history import History
from services.policy.changes.reading import PolicyReader
from services.policy.requests import Requests
from services.policy.resolution.parse_cache import ParseCache
from tests.fakes.etcd import FakeEtcd
from tests.unit.policy.service.stores import store_in

KEYS = Keys("test")
KEY = "CiliumNetworkPolicy/default/"


def text(name: str, **spec: object) -> str:
    rule = {"endpointSelector": {}, **(spec or {"ingress": [{}]})}
    return json.dumps(
        {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": {"name": name}, "spec": rule}
    )


def requests(etcd: FakeEtcd, cache: ParseCache | None = None) -> Requests:
    reader = PolicyReader(cache or ParseCache())
    store, history = store_in(etcd, KEYS), History(etcd, KEYS.policy_revisions)
    return Requests(store, reader.read, history, None, None, stored=(f"{KEY}a", f"{KEY}b"))  # type: ignore[arg-type]


async def test_policies_of_a_text_are_stored_and_removed_together() -> None:
    etcd = FakeEtcd()
    calls = requests(etcd)
    changed = await calls.apply(ApplyPolicies(f"{text('a')}\n---\n{text('b')}", "web.yaml", author="ann"))
    assert {each.key: each.action for each in changed.changes} == dict.fromkeys(
        (f"{KEY}a", f"{KEY}b"), ChangeAction.CREATED
    )
    await calls.store.delete(DeletePolicies((f"{KEY}a", f"{KEY}b"), author="ann"))
    assert etcd.keys(KEYS.policies) == []


@pytest.mark.parametrize(
    ("wrong", "field", "message"),
    [
        ("kind: Pod", "kind", "web.yaml:1:1"),
        (text("a", ingress="all"), "spec.ingress", "must be a list"),
        ("", "text", "web.yaml contains no policy"),
        (f"{text('a')}\n---\n{text('a')}", "metadata.name", "is defined twice in the input"),
    ],
)
async def test_a_wrong_text_is_refused_by_document_and_field(wrong: str, field: str, message: str) -> None:
    etcd = FakeEtcd()
    with pytest.raises(Refused, match=message) as refused:
        await requests(etcd).apply(ApplyPolicies(wrong, "web.yaml"))
    assert refused.value.problem.field == field
    assert etcd.keys() == []


async def test_apply_and_sync_warn_only_about_the_cluster_wide_policy_that_has_a_namespace() -> None:
    wide = json.loads(text("a")) | {"kind": "CiliumClusterwideNetworkPolicy"}
    items = [wide | {"metadata": {"name": "a", "namespace": "shop"}}, wide | {"metadata": {"name": "b"}}]
    listed = json.dumps({"kind": "List", "items": items})
    applied = await requests(FakeEtcd()).apply(ApplyPolicies(listed, "all.json"))
    synced = await requests(FakeEtcd()).sync(SyncPolicies("git", (PolicyFile("all.json", listed),)))
    for changed in (applied, synced):
        (warning,), others = (change.warnings for change in changed.changes)
        assert "metadata.namespace: 'shop': has no effect" in warning
        assert not others


async def test_policies_are_named_by_their_cookies() -> None:
    cookie = policy_cookie(f"{KEY}b")
    answer = await requests(FakeEtcd()).names(NamePolicies((cookie, cookie ^ 1)))
    assert answer.names == ((cookie, f"{KEY}b"),)


async def test_what_has_no_effect_yet_is_named_where_it_is_allowed() -> None:
    unenforced = text("a", egress=[{"toGroups": [{"aws": {"region": "west"}}]}])
    calls = requests(FakeEtcd())
    with pytest.raises(Refused, match="not enforced yet"):
        await calls.apply(ApplyPolicies(unenforced))
    changed = await calls.apply(ApplyPolicies(unenforced, allow_unenforced=True))
    assert changed.changes[0].unenforced == ("spec.egress[0].toGroups",)


async def test_a_policy_in_shadow_names_no_prefix_that_needs_an_identity() -> None:
    cache = ParseCache()
    world = text("a", egress=[{"toCIDR": ["192.0.2.0/24"]}])
    (row,) = PolicyReader(cache).read(ApplyPolicies(world, shadow=True)).rows
    assert (row.prefixes, cache.read(row).policy.shadow) == ((), True)
    (row,) = PolicyReader(cache).read(ApplyPolicies(world)).rows
    assert row.prefixes == ("192.0.2.0/24",)


async def test_what_was_read_from_a_user_is_not_read_again() -> None:
    cache = ParseCache()
    (row,) = PolicyReader(cache).read(ApplyPolicies(text("a"))).rows
    assert cache.read(row) is cache.read(row)
    assert cache.read(row).document == row.document


async def test_a_sync_takes_the_files_of_one_owner() -> None:
    etcd = FakeEtcd()
    calls = requests(etcd)
    files = (PolicyFile("a.yaml", text("a")), PolicyFile("b.yaml", text("b")))
    await calls.sync(SyncPolicies("repo", files))
    changed = await calls.sync(SyncPolicies("repo", files[:1]))
    assert {each.key: each.action for each in changed.changes} == {f"{KEY}b": ChangeAction.DELETED}


async def test_a_sync_without_owner_or_with_one_policy_in_two_files_is_refused() -> None:
    calls = requests(FakeEtcd())
    with pytest.raises(Refused, match="the owner must not be empty"):
        await calls.sync(SyncPolicies("", ()))
    files = (PolicyFile("a.yaml", text("a")), PolicyFile("b.yaml", text("a")))
    with pytest.raises(Refused, match=f"b.yaml: {KEY}a is also defined in a.yaml"):
        await calls.sync(SyncPolicies("repo", files))


@pytest.mark.parametrize("bad", ["a\nb", "\x1b[2J", "x" * 1025])
async def test_texts_that_people_see_are_one_line(bad: str) -> None:
    etcd = FakeEtcd()
    calls = requests(etcd)
    files = (PolicyFile("a.yaml", text("a")),)
    for asked in (
        calls.apply(ApplyPolicies(text("a"), author=bad)),
        calls.apply(ApplyPolicies(text("a"), bad)),
        calls.sync(SyncPolicies(bad, files)),
        calls.sync(SyncPolicies("repo", (PolicyFile(bad, text("a")),))),
        calls.store.delete(DeletePolicies((f"{KEY}a",), author=bad)),
    ):
        with pytest.raises(Refused, match="one line of at most"):
            await asked
    assert etcd.keys() == []


async def test_a_policy_that_cannot_be_read_is_replaced_and_deleted_by_its_name() -> None:
    etcd = FakeEtcd()
    calls = requests(etcd)
    for _ in range(2):
        etcd.set(KEYS.policy(f"{KEY}a"), b"[]")
        changed = await calls.sync(SyncPolicies("repo", (PolicyFile("a.yaml", text("a")),), adopt=True))
        assert [each.action for each in changed.changes] == [ChangeAction.CHANGED]
        etcd.set(KEYS.policy(f"{KEY}a"), b"\xff")
        await calls.store.delete(DeletePolicies((f"{KEY}a",)))
    assert etcd.keys(KEYS.policies) == []


async def test_an_edit_of_what_another_has_changed_meanwhile_is_refused() -> None:
    calls = requests(FakeEtcd())
    await calls.apply(ApplyPolicies(text("a"), based_on={f"{KEY}a": 0}))
    with pytest.raises(Refused, match=r"\S+/a was changed by another request"):
        await calls.apply(ApplyPolicies(text("a", egress=[{}]), based_on={f"{KEY}a": 0}))


async def test_the_history_has_cause_and_message_and_takes_only_lines() -> None:
    calls = requests(FakeEtcd())
    await calls.apply(ApplyPolicies(text("a"), cause="promote", message="tried for a week"))
    with pytest.raises(Refused, match="message must be one line"):
        await calls.store.delete(DeletePolicies((f"{KEY}a",), message="a\nb"))
    (row,) = await calls.history.read()
    assert (row.change.cause, row.change.message) == ("promote", "tried for a week")


async def test_limits_are_waived_only_for_an_edit_of_a_stored_policy_that_exceeds_them(monkeypatch) -> None:
    calls, rules = requests(FakeEtcd()), {"ingress": [{"fromEntities": ["world"]}] * 3}
    rows = {}
    for document in (text("big", **rules), text("small")):
        (row,) = calls.parse(ApplyPolicies(document), ()).rows
        await calls.store.apply([row], ApplyPolicies(document))
        rows[KEY + row.name] = row
    calls = replace(calls, store=replace(calls.store, known={key: SimpleNamespace(row=rows[key]) for key in rows}))
    based_on = {key: row.applied_ns for key, row in rows.items()}
    monkeypatch.setattr("cilia.policy.language.parse.MAX_RULES", 2)
    edited = text("big", description="edited", **rules)
    for refused in (
        ApplyPolicies(edited),
        ApplyPolicies(f"{edited}\n---\n{text('small', **rules)}", based_on=based_on),
    ):
        with pytest.raises(Refused, match="at most 2 are allowed"):
            await calls.apply(refused)
    changed = await calls.apply(ApplyPolicies(edited, based_on={f"{KEY}big": based_on[f"{KEY}big"]}))
    assert [each.action for each in changed.changes] == [ChangeAction.CHANGED]
