"""Tests the subcommands that change policies: their requests, output and waiting."""

from typing import Any

import msgspec
import pytest

from cilia.contracts.flows import FlowPage
from cilia.contracts.history import PolicyHistory
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.inspection import IdlePolicies
from cilia.contracts.policies import ApplyPolicies, ChangeAction, NodeForecast, PoliciesChanged, PolicyChange
from cilia.contracts.realisation import NodeRealised, Realised
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.language.enforcement import KEY, Enforcement
from tests.unit.cli.commands.fake_cluster import UNAVAILABLE, FakeCluster
from tests.unit.cli.commands.samples import NODE1, NODE2, POLICIES, TEXT, changed, policy_row

DB, WEB = "CiliumNetworkPolicy/shop/db", "CiliumNetworkPolicy/shop/web"
APPLY, WAIT = "request.policy.apply", "request.policy.wait"


@pytest.fixture(autouse=True)
def nothing_amiss(cluster: FakeCluster) -> None:
    cluster.answers["request.policy.idle"] = IdlePolicies({})
    cluster.answers["request.recorder.flows"] = FlowPage(())
    cluster.answers["request.policy.history"] = PolicyHistory((), Revision(1))


def documents_of(request: ApplyPolicies) -> Any:
    return msgspec.json.decode(request.text)["items"]


def realised(*stragglers: NodeName, revision: int = 42, complete: bool | None = None) -> Realised:
    """Return how far two nodes are."""
    nodes = tuple(NodeRealised(node, 2, 3.0) for node in (NODE1, NODE2) if node not in stragglers)
    return Realised(Revision(revision), not stragglers if complete is None else complete, nodes, stragglers, 1.5)


def test_policy_apply_sends_policy_text_unchanged(cluster: FakeCluster) -> None:
    cluster.answers[APPLY] = changed((DB, ChangeAction.CREATED), (WEB, ChangeAction.UNCHANGED))
    run = cluster.run("policy", "apply", "-f", "-", "-n", "lab", text=TEXT.replace(',"namespace":"shop"', ""))
    assert (run.code, run.out, run.err) == (0, f"created   {DB}\nunchanged {WEB}\n", "revision 42\n")
    (request,) = cluster.messages(APPLY)
    assert (documents_of(request), request.author) == ([msgspec.json.decode(TEXT.replace("shop", "lab"))], "ann")
    assert (request.dry_run, request.allow_unenforced, request.shadow) == (False, False, False)


@pytest.mark.parametrize("option", ["dry-run", "allow-unenforced"])
def test_each_policy_apply_flag_sets_its_rpc_request_field(cluster: FakeCluster, option: str) -> None:
    cluster.answers[APPLY] = changed((DB, ChangeAction.CHANGED))
    assert cluster.run("policy", "apply", "-f", "-", f"--{option}", text=TEXT).code == 0
    (request,) = cluster.messages(APPLY)
    names = ("dry_run", "allow_unenforced", "shadow")
    assert [name for name in names if getattr(request, name)] == [option.replace("-", "_")]


@pytest.mark.usefixtures("impatient")
def test_policy_apply_has_one_minute_timeout(cluster: FakeCluster) -> None:
    cluster.answers[APPLY] = changed((DB, ChangeAction.CREATED))
    cluster.latency_seconds = 59
    run = cluster.run("policy", "apply", "-f", "-", text=TEXT)
    assert "waiting for the policy component\nrevision 42\n" in run.err
    assert cluster.requests[0].timeout == 60


BEFORE, AFTER = '{"kind":"K","spec":{"a":1}}', '{"kind":"K","spec":{"a":2}}'


@pytest.mark.parametrize(
    ("action", "before", "after", "diff"),
    [
        (
            ChangeAction.CHANGED,
            BEFORE,
            AFTER,
            f"--- {DB}\n+++ {DB}\n@@ -1,3 +1,3 @@\n kind: K\n spec:\n-  a: 1\n+  a: 2\n",
        ),
        (ChangeAction.CREATED, "", AFTER, f"--- /dev/null\n+++ {DB}\n@@ -0,0 +1,3 @@\n+kind: K\n+spec:\n+  a: 2\n"),
        (ChangeAction.DELETED, BEFORE, "", f"--- {DB}\n+++ /dev/null\n@@ -1,3 +0,0 @@\n-kind: K\n-spec:\n-  a: 1\n"),
        (ChangeAction.UNCHANGED, AFTER, AFTER, ""),
    ],
    ids=[
        each.value
        for each in (ChangeAction.CHANGED, ChangeAction.CREATED, ChangeAction.DELETED, ChangeAction.UNCHANGED)
    ],
)
def test_policy_dry_run_shows_what_would_change(
    cluster: FakeCluster, action: ChangeAction, before: str, after: str, diff: str
) -> None:
    cluster.answers[APPLY] = PoliciesChanged(Revision(41), (PolicyChange(DB, action, before, after),))
    run = cluster.run("policy", "apply", "-f", "-", "--dry-run", text=TEXT)
    assert run.out == f"{action:10}{DB}\n{diff}"
    assert run.err == "dry run: nothing was stored\n"


def test_dry_run_shows_policy_map_usage(cluster: FakeCluster) -> None:
    nodes = tuple(NodeForecast(NodeName(f"node{number}"), 1000, 1500 + number, 60_000) for number in range(7))
    cluster.answers[APPLY] = PoliciesChanged(Revision(41), (PolicyChange(DB, ChangeAction.CHANGED),), nodes)
    run = cluster.run("policy", "apply", "-f", "-", "--dry-run", text=TEXT)
    lines = run.err.splitlines()
    assert lines[0] == "node0: 1,000 entries, 1,500 during the update, of 60,000 (2.5 %)"
    assert lines[5:] == ["and 2 more nodes with lower usage", "dry run: nothing was stored"]


def test_unenforced_policy_field_is_reported_with_its_effect(cluster: FakeCluster) -> None:
    change = PolicyChange(DB, ChangeAction.CREATED, unenforced=("spec.egress[0].toPorts[0].rules",))
    cluster.answers[APPLY] = PoliciesChanged(Revision(41), (change,))
    run = cluster.run("policy", "apply", "-f", "-", "--allow-unenforced", text=TEXT)
    assert "shop/db: spec.egress[0].toPorts[0].rules is not enforced yet: spec.egress[0] allows no traffic\n" in run.err


@pytest.mark.parametrize("wait", [(), ("--wait",)], ids=["", "--wait"])
def test_policy_dry_run_ignores_wait_flag_and_prints_planned_changes_as_json(
    cluster: FakeCluster, wait: tuple[str, ...]
) -> None:
    cluster.answers[APPLY] = changed((DB, ChangeAction.CHANGED))
    run = cluster.run("policy", "apply", "-f", "-", "--dry-run", "-o", "json", *wait, text=TEXT)
    assert run.json["changes"][0]["action"] == "changed"
    assert cluster.messages(WAIT) == []


def test_policy_wait_prints_latencies_once_all_nodes_enforce_the_change(cluster: FakeCluster) -> None:
    cluster.answers |= {APPLY: changed((DB, ChangeAction.CREATED)), WAIT: realised()}
    run = cluster.run("policy", "apply", "-f", "-", "--wait", text=TEXT)
    assert run.code == 0
    assert run.err.splitlines() == [
        "revision 42",
        "revision 42 is in effect for 4 endpoints on 2 nodes: median 3.0 ms, 99th percentile 3.0 ms, "
        "slowest 3.0 ms (node1), of which 1.5 ms to store it",
    ]
    assert [request.revision for request in cluster.messages(WAIT)] == [42]


def test_policy_wait_with_json_output_includes_changes_and_rollout_status(cluster: FakeCluster) -> None:
    cluster.answers |= {APPLY: changed((DB, ChangeAction.CREATED)), WAIT: realised()}
    run = cluster.run("policy", "apply", "-f", "-", "--wait", "-o", "json", text=TEXT)
    assert (run.json["changes"][0]["key"], run.json["realisation"]["complete"]) == (DB, True)
    assert [node["node"] for node in run.json["realisation"]["nodes"]] == ["node1", "node2"]
    assert run.err == ""


def test_policy_wait_reports_pending_nodes_until_rollout_completes(cluster: FakeCluster) -> None:
    cluster.answers[WAIT] = [realised(NODE1, NODE2), realised(NODE2), realised()]
    run = cluster.run("policy", "wait", "42")
    assert run.code == 0
    assert run.err.splitlines()[:2] == ["waiting for node1, node2", "waiting for node2"]
    assert [request.timeout_seconds for request in cluster.messages(WAIT)] == [1.0, 2.0, 4.0]


def test_policy_wait_timeout_exits_3_and_names_pending_nodes(cluster: FakeCluster) -> None:
    cluster.latency_seconds = 1.0
    cluster.answers[WAIT] = realised(NODE2)
    run = cluster.run("policy", "wait", "42", "--timeout", "2.5")
    assert run.code == 3
    assert run.err.splitlines() == [*["waiting for node2"] * 2, "revision 42 is NOT in effect yet on node2"]
    assert [request.timeout_seconds for request in cluster.messages(WAIT)] == [1.0, 1.5, 0.5]


def test_policy_wait_fails_for_revision_unknown_to_policy_service(cluster: FakeCluster) -> None:
    cluster.latency_seconds = 1.0
    cluster.answers[WAIT] = Realised(Revision(99), complete=False)
    run = cluster.run("policy", "wait", "99", "--timeout", "2")
    assert run.code == 3
    assert run.err.splitlines() == [
        "waiting for the policy component to see the revision",
        "revision 99 is NOT in effect yet",
    ]


def test_policy_wait_succeeds_for_revision_that_affects_no_endpoint(cluster: FakeCluster) -> None:
    cluster.answers[WAIT] = Realised(Revision(7), complete=True)
    run = cluster.run("policy", "wait")
    assert (run.code, run.err) == (0, "revision 7 affects no endpoint\n")
    assert [request.revision for request in cluster.messages(WAIT)] == [0], "the newest"


def test_policy_delete_accepts_any_unambiguous_policy_name(cluster: FakeCluster) -> None:
    cluster.tables["policies"] = POLICIES
    cluster.answers["request.policy.delete"] = changed((DB, ChangeAction.DELETED))
    assert cluster.run("policy", "delete", "shop/db", WEB).out == f"deleted   {DB}\n"
    (request,) = cluster.messages("request.policy.delete")
    assert (request.keys, request.author) == ((DB, WEB), "ann")


def test_cli_does_not_delete_policies_imported_from_kubernetes(cluster: FakeCluster) -> None:
    cluster.tables["policies"] = {DB: POLICIES[DB], WEB: msgspec.structs.replace(POLICIES[WEB], author="kubernetes")}
    cluster.answers["request.policy.delete"] = changed((DB, ChangeAction.DELETED))
    assert [row[-1] for row in cluster.run("policy", "list", "-A").table] == ["ORIGIN", "cilia", "kubernetes"]
    assert "delete it with kubectl" in cluster.run("policy", "delete", "shop/web").err
    assert "skipped 1 policy imported from Kubernetes" in cluster.run("policy", "delete", "--all", "-n", "shop").err
    assert [each.keys for each in cluster.messages("request.policy.delete")] == [(DB,)]


@pytest.mark.parametrize(
    ("name", "said"),
    [
        ("lab/cart", "no policy 'lab/cart'; 'cilia policy list' shows all"),
        ("db", "no policy 'db'; did you mean shop/db?"),
        ("shop/twice", "use one of: CiliumNetworkPolicy/shop/twice, NetworkPolicy/shop/twice"),
    ],
)
@pytest.mark.parametrize("verb", ["delete", "get", "promote"])
def test_cli_changes_nothing_for_unknown_or_ambiguous_policy_name(
    cluster: FakeCluster, verb: str, name: str, said: str
) -> None:
    twice = {f"{kind}/shop/twice": policy_row("twice", kind=kind) for kind in ("NetworkPolicy", "CiliumNetworkPolicy")}
    cluster.tables["policies"] = {**POLICIES, **twice}
    run = cluster.run("policy", verb, name)
    assert run.code == 2
    assert said in run.err
    assert cluster.requests == []


def test_policy_rollback_request_carries_revision_and_author(cluster: FakeCluster) -> None:
    cluster.answers |= {"request.policy.rollback": changed((DB, ChangeAction.CHANGED)), WAIT: realised()}
    assert cluster.run("policy", "rollback", "41", "--wait").code == 0
    assert cluster.run("policy", "rollback", "41", "--dry-run").err == "dry run: nothing was stored\n"
    first, dry = cluster.messages("request.policy.rollback")
    assert (first.revision, first.author, first.dry_run, dry.dry_run) == (41, "ann", False, True)
    assert len(cluster.messages(WAIT)) == 1


def stored_enforcement(**spec: Any) -> dict[str, Any]:
    """Return the policies with an enforcement among them, as a change of it stores it."""
    enforcement = Enforcement(Mode(spec.get("mode", "default")), bool(spec.get("audit")))
    kind, _, name = KEY.partition("/")
    row = policy_row(name.rpartition("/")[2], kind=kind, namespace="")
    return {**POLICIES, KEY: msgspec.structs.replace(row, document=enforcement.document)}


def test_policy_enforcement_mode_is_shown_as_text_and_json(cluster: FakeCluster) -> None:
    assert cluster.run("policy", "mode").out == "mode default, audit off\n"
    cluster.tables["policies"] = stored_enforcement(mode="always", audit=True)
    assert cluster.run("policy", "mode").out == "mode always, audit on\n"
    assert cluster.run("policy", "mode", "-o", "json").json == {"mode": "always", "audit": True}
    assert cluster.requests == []


def test_policy_enforcement_mode_and_audit_mode_are_set_independently(cluster: FakeCluster) -> None:
    cluster.tables["policies"] = stored_enforcement(mode="always", audit=True)
    cluster.answers[APPLY] = changed(("e", ChangeAction.CHANGED))
    cluster.run("policy", "mode", "never")
    cluster.run("policy", "audit", "off")
    specs = [documents_of(request)[0]["spec"] for request in cluster.messages(APPLY)]
    assert specs == [{"mode": "never", "audit": True}, {"mode": "always", "audit": False}]


@pytest.mark.parametrize(("state", "value"), [("on", "true"), ("off", "false")])
def test_policy_audit_command_sets_audit_annotation_on_each_given_policy(
    cluster: FakeCluster, state: str, value: str
) -> None:
    cluster.tables["policies"] = POLICIES
    cluster.answers[APPLY] = changed((DB, ChangeAction.CHANGED), (WEB, ChangeAction.CHANGED))
    cluster.run("policy", "audit", state, "shop/db", "shop/web")
    (request,) = cluster.messages(APPLY)
    documents = documents_of(request)
    assert [each["metadata"]["annotations"]["cilia.io/audit"] for each in documents] == [value, value]
    assert documents[1]["metadata"]["annotations"]["cilia.io/shadow"] == "true", "other annotations stay"


def test_policy_promote_command_enforces_policy_by_removing_shadow_annotation(cluster: FakeCluster) -> None:
    cluster.tables["policies"] = POLICIES
    cluster.answers[APPLY] = changed((WEB, ChangeAction.CHANGED))
    assert cluster.run("policy", "promote", "shop/web").code == 0
    (request,) = cluster.messages(APPLY)
    assert "cilia.io/shadow" not in request.text
    assert (request.cause, [*request.based_on]) == ("promote", [WEB])


def test_policy_promote_command_rejects_already_enforced_policy(cluster: FakeCluster) -> None:
    cluster.tables["policies"] = POLICIES
    run = cluster.run("policy", "promote", "shop/db")
    assert run.code == 2
    assert "shop/db: is not in shadow" in run.err
    assert cluster.requests == []


def test_policy_wait_exits_3_when_control_plane_does_not_respond(cluster: FakeCluster) -> None:
    cluster.answers |= {APPLY: changed((DB, ChangeAction.CREATED)), WAIT: UNAVAILABLE}
    run = cluster.run("policy", "apply", "-f", "-", "--wait", text=TEXT)
    assert run.code == 3
    assert run.err.splitlines()[0] == "revision 42", "what was stored is said"


def test_policy_change_reason_with_invalid_utf8_is_rejected(cluster: FakeCluster) -> None:
    run = cluster.run("policy", "mode", "never", "-m", "\udcff")
    assert (run.code, run.err) == (2, "cilia: '\\udcff' cannot be encoded as utf-8\n")
