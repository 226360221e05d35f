"""Tests requests to the policy component, with an in-memory store."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from cilia.contracts.keys import Keys
from cilia.contracts.policies import ApplyPolicies, ChangeAction, DeletePolicies, NamePolicies, PolicyFile, SyncPolicies
from cilia.contracts.tables import policy_cookie
from cilia.runtime.errors import Refused
from cilia.store.replica.history import History
from services.policy.changes.reading import PolicyReader
from services.policy.requests import Requests
from services.policy.resolution.parse_cache import ParseCache
from tests.fakes.etcd import FakeEtcd
from tests.unit.policy.stores import store_in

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
    return Requests(store, reader.read, history, None, None, lambda: (f"{KEY}a", f"{KEY}b"))  # type: ignore[arg-type]


async def test_policies_in_one_request_are_stored_and_deleted_together() -> None:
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
async def test_invalid_policy_error_names_document_and_field(wrong: str, field: str, message: str) -> None:
    etcd = FakeEtcd()
    with pytest.raises(Refused, match=message) as refused:
        await requests(etcd).apply(ApplyPolicies(wrong, "web.yaml"))
    assert refused.value.problem.field == field
    assert etcd.keys() == []


async def test_ignored_namespace_warning_is_given_only_for_clusterwide_policy() -> None:
    wide = json.loads(text("a")) | {"kind": "CiliumClusterwideNetworkPolicy"}
    items = [wide | {"metadata": {"name": "a", "namespace": "shop"}}, wide | {"metadata": {"name": "b"}}]
    listed = json.dumps({"kind": "List", "items": items})
    applied = await requests(FakeEtcd()).apply(ApplyPolicies(listed, "all.json"))
    synced = await requests(FakeEtcd()).sync(SyncPolicies("git", (PolicyFile("all.json", listed),)))
    for changed in (applied, synced):
        (warning,), others = (change.warnings for change in changed.changes)
        assert "metadata.namespace: 'shop': has no effect" in warning
        assert not others


async def test_numeric_policy_cookies_resolve_to_policy_names() -> None:
    cookie = policy_cookie(f"{KEY}b")
    answer = await requests(FakeEtcd()).names(NamePolicies((cookie, cookie ^ 1)))
    assert answer.names == ((cookie, f"{KEY}b"),)


async def test_policy_apply_with_allow_unenforced_flag_lists_unsupported_fields() -> None:
    unenforced = text("a", egress=[{"toGroups": [{"aws": {"region": "west"}}]}])
    calls = requests(FakeEtcd())
    with pytest.raises(Refused, match="not enforced yet"):
        await calls.apply(ApplyPolicies(unenforced))
    changed = await calls.apply(ApplyPolicies(unenforced, allow_unenforced=True))
    assert changed.changes[0].unenforced == ("spec.egress[0].toGroups",)


async def test_shadow_mode_policy_allocates_no_cidr_identities() -> None:
    cache = ParseCache()
    world = text("a", egress=[{"toCIDR": ["192.0.2.0/24"]}])
    (row,) = PolicyReader(cache).read(ApplyPolicies(world, shadow=True)).rows
    assert (row.prefixes, cache.read(row).policy.shadow) == ((), True)
    (row,) = PolicyReader(cache).read(ApplyPolicies(world)).rows
    assert row.prefixes == ("192.0.2.0/24",)


async def test_applied_policy_is_parsed_only_once() -> None:
    cache = ParseCache()
    (row,) = PolicyReader(cache).read(ApplyPolicies(text("a"))).rows
    assert cache.read(row) is cache.read(row)
    assert cache.read(row).document == row.document


async def test_policy_sync_applies_and_prunes_only_policies_of_given_owner() -> None:
    etcd = FakeEtcd()
    calls = requests(etcd)
    files = (PolicyFile("a.yaml", text("a")), PolicyFile("b.yaml", text("b")))
    await calls.sync(SyncPolicies("repo", files))
    changed = await calls.sync(SyncPolicies("repo", files[:1]))
    assert {each.key: each.action for each in changed.changes} == {f"{KEY}b": ChangeAction.DELETED}


async def test_policy_sync_rejects_missing_owner_or_same_policy_in_two_files() -> None:
    calls = requests(FakeEtcd())
    with pytest.raises(Refused, match="the owner must not be empty"):
        await calls.sync(SyncPolicies("", ()))
    files = (PolicyFile("a.yaml", text("a")), PolicyFile("b.yaml", text("a")))
    with pytest.raises(Refused, match=f"b.yaml: {KEY}a is also defined in a.yaml"):
        await calls.sync(SyncPolicies("repo", files))


@pytest.mark.parametrize("bad", ["a\nb", "\x1b[2J", "x" * 1025])
async def test_policy_request_free_text_fields_must_be_single_line(bad: str) -> None:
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


async def test_unreadable_stored_policy_can_be_replaced_or_deleted() -> None:
    etcd = FakeEtcd()
    calls = requests(etcd)
    for _ in range(2):
        etcd.set(KEYS.policy(f"{KEY}a"), b"[]")
        changed = await calls.sync(SyncPolicies("repo", (PolicyFile("a.yaml", text("a")),), adopt=True))
        assert [each.action for each in changed.changes] == [ChangeAction.CHANGED]
        etcd.set(KEYS.policy(f"{KEY}a"), b"\xff")
        await calls.store.delete(DeletePolicies((f"{KEY}a",)))
    assert etcd.keys(KEYS.policies) == []


async def test_edit_of_concurrently_changed_policy_is_rejected() -> None:
    calls = requests(FakeEtcd())
    await calls.apply(ApplyPolicies(text("a"), based_on={f"{KEY}a": 0}))
    with pytest.raises(Refused, match=r"\S+/a was changed by another request"):
        await calls.apply(ApplyPolicies(text("a", egress=[{}]), based_on={f"{KEY}a": 0}))


async def test_policy_history_records_cause_and_single_line_message() -> None:
    calls = requests(FakeEtcd())
    await calls.apply(ApplyPolicies(text("a"), cause="promote", message="tried for a week"))
    with pytest.raises(Refused, match="message must be one line"):
        await calls.store.delete(DeletePolicies((f"{KEY}a",), message="a\nb"))
    (row,) = await calls.history.read()
    assert (row.change.cause, row.change.message) == ("promote", "tried for a week")


async def test_policy_size_limits_are_waived_only_when_editing_already_oversized_policy(monkeypatch) -> None:
    calls, rules = requests(FakeEtcd()), {"ingress": [{"fromEntities": ["world"]}] * 3}
    rows = {}
    for document in (text("big", **rules), text("small")):
        (row,) = calls.parse(ApplyPolicies(document), ()).rows
        await calls.store.apply([row], ApplyPolicies(document))
        rows[KEY + row.name] = row
    calls = replace(calls, store=replace(calls.store, known={key: SimpleNamespace(row=rows[key]) for key in rows}))
    based_on = {key: row.applied_ns for key, row in rows.items()}
    monkeypatch.setattr("cilia.model.policy.language.parse.MAX_RULES", 2)
    edited = text("big", description="edited", **rules)
    for refused in (
        ApplyPolicies(edited),
        ApplyPolicies(f"{edited}\n---\n{text('small', **rules)}", based_on=based_on),
    ):
        with pytest.raises(Refused, match="at most 2 are allowed"):
            await calls.apply(refused)
    changed = await calls.apply(ApplyPolicies(edited, based_on={f"{KEY}big": based_on[f"{KEY}big"]}))
    assert [each.action for each in changed.changes] == [ChangeAction.CHANGED]
