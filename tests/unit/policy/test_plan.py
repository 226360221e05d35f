"""Tests planning policy changes: ownership is respected, and an identical document is not
a change.
"""

import msgspec
import pytest
from msgspec.structs import replace

from cilia.contracts.ids import Revision
from cilia.contracts.keys import Cause, Keys
from cilia.contracts.policies import ChangeAction, PolicyChange, PolicyFile, SyncPolicies
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.language.parse import decode_object, put_in_shadow
from cilia.model.policy.stored.policies import prefixes_of
from cilia.store.kvstore import Record
from services.policy.changes.errors import NoSuchPolicies, OwnedByOthers
from services.policy.changes.plan import (
    ChangeCause,
    ChangePlan,
    ChangeRequest,
    plan_sync,
    read_stored,
    restore,
    write_change,
)
from services.policy.resolution.dry_run import DesiredPolicies
from services.policy.resolution.stored import StoredPolicy

KEYS = Keys("test")
CAUSE = ChangeCause("apply", "ann", 7)
WORLD = """{"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": {"name": "%s", "namespace": "x"},
 "spec": {"endpointSelector": {}, "egress": [{"toCIDR": ["198.51.100.0/24", "192.0.2.0/24", "0.0.0.0/0"]}]}}"""


def key(name: str) -> str:
    return f"CiliumNetworkPolicy/x/{name}"


def row(name: str, document: str = "{}", **more: str) -> PolicyObject:
    return PolicyObject("CiliumNetworkPolicy", "x", name, document, **more)  # type: ignore[arg-type]


def stored(*rows: PolicyObject) -> dict[str, StoredPolicy]:
    return {key(each.name): StoredPolicy(each, Revision(number)) for number, each in enumerate(rows, 3)}


def request(desired: DesiredPolicies, *, owner: str = "", adopt: bool = False) -> ChangeRequest:
    return ChangeRequest(desired=desired, cause=CAUSE, owner=owner, adopt=adopt)


def test_policy_change_plan_lists_action_for_each_policy() -> None:
    desired = {
        key("new"): row("new"),
        key("same"): row("same", author="somebody else"),
        key("other"): row("other", "[]"),
        key("gone"): None,
        key("never"): None,
    }
    plan = request(desired).plan(stored(row("same"), row("other"), row("gone")))
    assert {change.key.rpartition("/")[2]: change.action for change in plan.changes} == {
        "new": ChangeAction.CREATED,
        "same": ChangeAction.UNCHANGED,
        "other": ChangeAction.CHANGED,
        "gone": ChangeAction.DELETED,
        "never": ChangeAction.UNCHANGED,
    }
    assert list(plan.changed) == [key("new"), key("other"), key("gone")]
    assert plan.detailed_changes[2] == PolicyChange(key("other"), ChangeAction.CHANGED, "{}", "[]")
    assert plan.detailed_changes[3] == PolicyChange(key("gone"), ChangeAction.DELETED, "{}", "")


def test_policy_delete_error_lists_all_missing_policies() -> None:
    wanted = ChangeRequest(desired={key("a"): None, key("b"): None, key("c"): None}, cause=CAUSE, must_exist=True)
    with pytest.raises(NoSuchPolicies, match=rf"{key('a')}, {key('c')}; nothing was deleted"):
        wanted.plan(stored(row("b")))


def test_manual_policy_apply_keeps_existing_owner_of_policy() -> None:
    plan = request({key("a"): row("a", "[]")}).plan(stored(row("a", owner="repo", file="a.yaml")))
    kept = plan.rows[key("a")]
    assert kept is not None
    assert (kept.owner, kept.file, kept.document) == ("repo", "a.yaml", "[]")


@pytest.mark.parametrize("adopt", [False, True])
def test_policy_sync_cannot_take_policy_of_another_owner(adopt: bool) -> None:
    there = stored(row("a", owner="other"))
    with pytest.raises(OwnedByOthers, match="is owned by other"):
        request({key("a"): row("a", "[]", owner="repo")}, owner="repo", adopt=adopt).plan(there)


def test_policy_sync_adopts_unowned_policy_only_on_request() -> None:
    there, mine = stored(row("a", author="ann")), {key("a"): row("a", owner="repo")}
    with pytest.raises(OwnedByOthers, match="was applied by ann"):
        request(mine, owner="repo").plan(there)
    assert request(mine, owner="repo", adopt=True).plan(there).changes[0].action is ChangeAction.CHANGED


def test_policy_sync_does_not_delete_policy_whose_owner_changed() -> None:
    there = stored(row("mine", owner="repo"), row("theirs", owner="other"))
    plan = request({key("mine"): None, key("theirs"): None}, owner="repo").plan(there)
    assert list(plan.changed) == [key("mine")]


def test_policy_sync_prunes_missing_policies_except_from_unreadable_files() -> None:
    there = stored(
        row("a", owner="repo", file="a.yaml"),
        row("b", owner="repo", file="b.yaml"),
        row("c", owner="repo", file="c.yaml"),
        row("d", owner="other", file="b.yaml"),
        row("e"),
    )
    sync = SyncPolicies("repo", (PolicyFile("a.yaml", ""),), keep=("c.yaml",))
    planned = plan_sync(sync, {key("a"): row("a", owner="repo", file="a.yaml")}, there)
    assert planned == (
        PolicyChange(key("a"), ChangeAction.UNCHANGED),
        PolicyChange(key("b"), ChangeAction.DELETED),
    )


def test_policy_sync_treats_renamed_file_as_change() -> None:
    plan = request({key("a"): row("a", owner="repo", file="new")}, owner="repo").plan(
        stored(row("a", owner="repo", file="old"))
    )
    assert plan.changes[0].action is ChangeAction.CHANGED


def test_policy_change_plan_lists_cidrs_of_written_policies_except_world() -> None:
    parsed = decode_object(row("p", WORLD % "p"))
    assert prefixes_of(parsed.policy) == ("192.0.2.0/24", "198.51.100.0/24")
    assert prefixes_of(put_in_shadow(parsed, True).policy) == ()
    same, new = row("same", prefixes=("10.0.0.0/8",)), row("new", prefixes=("192.0.2.0/24",))  # type: ignore[arg-type]
    plan = request({key("same"): same, key("new"): new, key("gone"): None}).plan(stored(same, row("gone")))
    assert plan.prefixes == ("192.0.2.0/24",)


def test_policy_rollback_recomputes_cidrs_unless_policy_is_unreadable() -> None:
    back = restore({key("p"): WORLD % "p", key("odd"): "{}", key("gone"): ""}, CAUSE)
    wanted, odd = back[key("p")], back[key("odd")]
    assert wanted is not None
    assert odd is not None
    assert (wanted.prefixes, wanted.author, wanted.applied_ns) == (("192.0.2.0/24", "198.51.100.0/24"), "ann", 7)
    assert (odd.prefixes, back[key("gone")]) == ((), None)


def test_policy_etcd_transaction_compares_all_policies_but_writes_only_changed_ones() -> None:
    plan: ChangePlan = request({key("new"): row("new"), key("same"): row("same"), key("gone"): None}).plan(
        stored(row("same"), row("gone", "[]"))
    )
    txn = write_change(KEYS, plan).request()
    assert [each.key.decode() for each in txn.compare] == [KEYS.policy(key(name)) for name in ("new", "same", "gone")]
    assert [each.mod_revision for each in txn.compare][1:] == [3, 4]
    written, removed, cause, revision = txn.success
    assert written.request_put.key.decode() == KEYS.policy(key("new"))
    assert removed.request_delete_range.key.decode() == KEYS.policy(key("gone"))
    assert msgspec.json.decode(cause.request_put.value, type=Cause).accepted_ns == 7
    assert revision.request_put.key.decode().startswith(KEYS.policy_revisions)


def test_stored_policies_are_read_by_key() -> None:
    there = replace(row("a"), owner="repo")
    record = Record(KEYS.policy(key("a")), msgspec.json.encode(there), 3, 9)
    assert read_stored(KEYS, [record]) == {key("a"): StoredPolicy(there, Revision(9))}
