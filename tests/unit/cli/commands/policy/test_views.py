"""Tests the subcommands that show policy lists, documents, map entries, explanations and
history.
"""

from typing import Any

import msgspec
import pytest
import yaml
from msgspec.structs import replace

from cilia.client.formatting import format_time
from cilia.contracts.agent import EndpointPolicy, EndpointReference, PolicyRule
from cilia.contracts.direction import Direction
from cilia.contracts.explanations import (
    Criterion,
    Explained,
    Mismatch,
    MismatchKind,
    NearRule,
    RulePath,
    Side,
    VerdictReason,
)
from cilia.contracts.history import Blamed, HistoryQuery, HistoryRow, Origin, PolicyHistory, PolicyRevision, PolicyStep
from cilia.contracts.ids import EndpointId, Identity, Revision
from cilia.contracts.tables import EVERY_POD, FIRST_PEER_SET, PolicyEntry, PolicyKey, policy_cookie
from tests.unit.cli.commands.fake_cluster import FakeCluster
from tests.unit.cli.commands.samples import ENDPOINTS, POLICIES, policy_row

DB, WEB = "CiliumNetworkPolicy/shop/db", "CiliumNetworkPolicy/shop/web"
EXPLAIN = "request.policy.explain"


def test_policy_list_shows_enforced_only_if_policy_component_confirms(cluster: FakeCluster) -> None:
    everywhere = policy_row("all", kind="CiliumClusterwideNetworkPolicy", namespace="")
    cluster.tables["policies"] = {**POLICIES, "CiliumClusterwideNetworkPolicy//all": everywhere}
    assert [row[:5] for row in cluster.run("policy", "list").table] == [
        ["POLICY", "KIND", "SELECTS", "STATE", "AUTHOR"],
        ["all", "CiliumClusterwideNetworkPolicy", "-", "unknown", "ann"],
        ["shop/db", "CiliumNetworkPolicy", "-", "unknown", "ann"],
        ["shop/web", "CiliumNetworkPolicy", "-", "unknown", "ann"],
    ]
    assert [row["name"] for row in cluster.run("policy", "list", "-o", "json").json] == ["all", "db", "web"]


@pytest.mark.parametrize("name", ["shop/db", DB])
def test_policy_get_prints_original_policy_text(cluster: FakeCluster, name: str) -> None:
    cluster.tables["policies"] = POLICIES
    written = msgspec.json.decode(POLICIES[DB].document)
    assert yaml.safe_load(cluster.run("policy", "get", name).out) == written
    assert cluster.run("policy", "get", name, "-o", "json").json == written


def test_policy_get_requires_either_policy_name_or_endpoint(cluster: FakeCluster) -> None:
    run = cluster.run("policy", "get", "shop/db", "--endpoint", "shop/web")
    assert (run.code, run.err) == (2, "cilia: policy get: specify either a policy name or --endpoint, not both\n")


def rule(entry: PolicyEntry, **key: Any) -> PolicyRule:
    found = {"egress": False, "identity": Identity(0), "protocol": 6, "port": 80, "port_bits": 16}
    return PolicyRule(PolicyKey(**{**found, **key}), entry)


RULES = (
    rule(PolicyEntry(False, 9, policy_cookie(DB)), identity=Identity(300)),
    rule(PolicyEntry(True, 9, policy_cookie("gone/x/y")), egress=True, protocol=0, port=0, port_bits=0),
    rule(PolicyEntry(False, 9, audit=True), identity=Identity(400), port=8080, port_bits=12),
    rule(PolicyEntry(False, 9, peer_set=FIRST_PEER_SET + 0x2A), identity=Identity(500)),
    rule(PolicyEntry(False, 9), identity=Identity(FIRST_PEER_SET + 0x2A), port=443),
    rule(PolicyEntry(False, 9), identity=Identity(EVERY_POD), port=53),
)


def test_endpoint_policy_entries_show_policy_and_peer_names(cluster: FakeCluster) -> None:
    cluster.tables = {"policies": POLICIES, "endpoints": ENDPOINTS}
    cluster.answers["node.node1.policy-get"] = EndpointPolicy(EndpointId(7), Identity(300), 41, RULES)
    run = cluster.run("policy", "get", "--endpoint", "shop/web")
    assert run.err == "endpoint shop/web, identity 300, revision 41\n"
    header, *rows = run.table
    assert header == ["DIRECTION", "VERDICT", "PEER", "PROTOCOL", "PORT", "POLICY"]
    assert sorted(rows) == [
        ["egress", "deny", "any", "any", "any", "-"],
        ["ingress", "allow", "300", "TCP", "80", "shop/db"],
        ["ingress", "allow", "other pods", "TCP", "53", "-"],
        ["ingress", "allow", "set 2a", "TCP", "443", "-"],
        ["ingress", "as set 2a", "500", "TCP", "80", "-"],
        ["ingress", "audit", "400", "TCP", "8080/12", "-"],
    ]
    assert cluster.messages("node.node1.policy-get") == [EndpointReference(id=EndpointId(7))]


def test_endpoint_without_policy_entries_is_reported_as_deny_all(cluster: FakeCluster) -> None:
    cluster.tables = {"policies": POLICIES, "endpoints": ENDPOINTS}
    cluster.answers["node.node1.policy-get"] = EndpointPolicy(EndpointId(7), Identity(300), 0, ())
    run = cluster.run("policy", "get", "--endpoint", "shop/web")
    assert run.err.endswith("no entries: everything is denied\n")


ALLOWED = Side(Direction.EGRESS, "shop/web", True, VerdictReason.OPEN)
DENIED = Side(
    Direction.INGRESS,
    "shop/db",
    False,
    VerdictReason.DEFAULT_DENY,
    isolated_by=(DB,),
    nearest=(
        NearRule(
            DB,
            "spec.ingress[0]",
            (
                Mismatch(Criterion.PEER, MismatchKind.LABEL, "app=api", "app=web"),
                Mismatch(Criterion.SUBJECT, MismatchKind.NAMESPACE, "namespace=lab", "namespace=shop"),
                Mismatch(Criterion.PORT, MismatchKind.PORT_NAME, "sql/TCP", "nobody names it"),
            ),
        ),
    ),
    suggestion="kind: CiliumNetworkPolicy\nspec: {}\n",
)


def explained(egress: Side = ALLOWED, ingress: Side = DENIED) -> Explained:
    return Explained("shop/web", "shop/db", "TCP", 5432, egress.allowed and ingress.allowed, egress, ingress)


def explain(cluster: FakeCluster, answer: Explained) -> list[str]:
    cluster.answers[EXPLAIN] = answer
    return cluster.run(
        "policy", "explain", "--from", "shop/web", "--to", "shop/db", "--port", "5432/TCP"
    ).out.splitlines()


def test_policy_explain_of_denial_shows_almost_matching_rules_and_suggested_rule(cluster: FakeCluster) -> None:
    assert explain(cluster, explained()) == [
        "shop/web -> shop/db 5432/TCP: DENIED",
        "egress of shop/web: allowed: no rule denies it, and no policy isolates shop/web in this direction",
        "ingress of shop/db: denied by default: nothing allows it, and these policies isolate shop/db:",
        f"    {DB}",
        "  closest rules:",
        f"    {DB}  spec.ingress[0]",
        "      peer: label: requires app=api; found app=web",
        "      subject: namespace: requires namespace=lab; found namespace=shop",
        "      port name: requires sql/TCP; found nobody names it",
        "  the smallest policy that allows it on this side:",
        "    kind: CiliumNetworkPolicy",
        "    spec: {}",
    ]


@pytest.mark.parametrize(
    ("because", "said"),
    [
        (VerdictReason.RULE, " by"),
        (VerdictReason.DEFAULT_DENY, "these policies isolate shop/db:"),
        (VerdictReason.CLOSED, "the enforcement mode (or a pod without labels yet) isolates shop/db"),
        (VerdictReason.OPEN, "no policy isolates shop/db in this direction"),
        (VerdictReason.HOST, "a node always reaches its own pods"),
        (VerdictReason.HAIRPIN, "a pod can always reach itself through its Service"),
        (VerdictReason.REFUSED, "before applying HTTP rules"),
        (VerdictReason.MODE, "enforcement is off"),
        (VerdictReason.PROHIBITED, "such packets are always dropped between these peers, regardless of policy"),
        (VerdictReason.NOT_ENFORCED, "shop/db is not an endpoint of the cluster; no policy is enforced there"),
    ],
)
def test_policy_explain_prints_each_verdict_reason(cluster: FakeCluster, because: VerdictReason, said: str) -> None:
    lines = explain(cluster, explained(ingress=Side(Direction.INGRESS, "shop/db", True, because)))
    assert lines[0].endswith(": ALLOWED")
    assert lines[2].startswith("ingress of shop/db: allowed")
    assert lines[2].endswith(said)
    assert len(lines) == 3


def test_policy_explain_defers_remote_pod_verdict_to_its_cluster(cluster: FakeCluster) -> None:
    lines = explain(cluster, explained(ingress=Side(Direction.INGRESS, "b/shop/db", True, VerdictReason.REMOTE)))
    assert lines[0].endswith(": ALLOWED by this cluster")
    assert lines[2].startswith("ingress of b/shop/db: not evaluated here: ")
    assert lines[2].endswith("subject to its own cluster's policies; run this command there too")


def test_every_verdict_reason_has_a_test_case() -> None:
    marks = [mark for mark in test_policy_explain_prints_each_verdict_reason.pytestmark if mark.name == "parametrize"]  # type: ignore[attr-defined]
    assert {because for because, _ in marks[0].args[1]} == set(VerdictReason) - {VerdictReason.REMOTE}


def test_policy_explain_suggests_no_allow_policy_for_explicit_deny(cluster: FakeCluster) -> None:
    side = Side(Direction.INGRESS, "shop/db", False, VerdictReason.RULE, (RulePath(DB, "spec.ingressDeny[0]"),))
    assert explain(cluster, explained(ingress=side))[2:] == [
        "ingress of shop/db: denied by",
        f"    {DB}  spec.ingressDeny[0]",
        "  no policy can allow it while this rule exists: deny rules take precedence",
    ]


def test_policy_explain_suggests_allow_policy_for_audit_mode_denial(cluster: FakeCluster) -> None:
    side = msgspec.structs.replace(DENIED, allowed=True, audited=True)
    lines = explain(cluster, explained(ingress=side))
    assert lines[2].startswith("ingress of shop/db: denied, but forwarded in audit mode by default")
    assert "  the smallest policy that allows it on this side:" in lines


def test_policy_explain_accepts_peers_by_name_or_labels(cluster: FakeCluster) -> None:
    cluster.answers[EXPLAIN] = explained()
    words = ("--from-labels", "app=web,k8s:tier=x", "--from-namespace", "lab", "--to", "192.0.2.7", "--port", "8/ICMP")
    assert cluster.run("policy", "explain", *words, "-o", "json").json["egress"]["because"] == "open"
    (request,) = cluster.messages(EXPLAIN)
    assert (request.source.name, request.source.labels, request.source.namespace) == (
        "",
        ("app=web", "k8s:tier=x"),
        "lab",
    )
    assert (request.destination.name, request.port) == ("192.0.2.7", "8/ICMP")


def test_policy_explain_policies_flag_requires_cluster_description_file(cluster: FakeCluster) -> None:
    words = ("--from", "a", "--to", "b", "--port", "80/TCP", "--policies", "new.yaml")
    run = cluster.run("policy", "explain", *words)
    assert (run.code, run.err) == (
        2,
        "cilia: --policies: requires a file that describes the cluster; specify one with -f\n",
    )


@pytest.mark.parametrize(
    "words",
    [("--from", "a", "--to", "b"), ("--from", "a", "--port", "80/TCP"), ("--from", "a", "--from-labels", "x=y")],
    ids=" ".join,
)
def test_policy_explain_rejects_incomplete_flow_arguments(cluster: FakeCluster, words: tuple[str, ...]) -> None:
    assert cluster.run("policy", "explain", *words).code == 2
    assert cluster.sessions == 0


NOW = 1_700_000_000_000_000_000


def row(revision: int, cause: str, *keys: str, author: str = "ann") -> HistoryRow:
    steps = tuple(PolicyStep(key, '{"a":1}', '{"a":2}') for key in keys)
    return HistoryRow(Revision(revision), PolicyRevision(author, NOW, cause, steps))


HISTORY = PolicyHistory((row(43, "rollback to 41", DB, WEB), row(42, "apply", DB, author="")), Revision(41))


def test_policy_history_lists_revisions_without_policy_text(cluster: FakeCluster) -> None:
    cluster.answers["request.policy.history"] = HISTORY
    assert cluster.run("policy", "history", "--limit", "5", "--policy", DB).table == [
        ["REVISION", "TIME", "AUTHOR", "CAUSE", "POLICIES"],
        ["43", format_time(NOW), "ann", "rollback to 41", "shop/db and 1 more"],
        ["42", format_time(NOW), "-", "apply", "shop/db"],
    ]
    assert cluster.messages("request.policy.history") == [HistoryQuery(DB, Revision(0), 5, brief=True)]


def test_policy_history_shows_single_revision_with_its_diff(cluster: FakeCluster) -> None:
    cluster.answers["request.policy.history"] = PolicyHistory(HISTORY.rows[1:], Revision(41))
    run = cluster.run("policy", "history", "42")
    assert run.out == (f"revision 42, {format_time(NOW)}, -: apply\n--- {DB}\n+++ {DB}\n@@ -1 +1 @@\n-a: 1\n+a: 2\n")
    assert cluster.messages("request.policy.history") == [HistoryQuery("", Revision(42), 20, brief=False)]


def test_policy_history_json_includes_documents_of_all_revisions(cluster: FakeCluster) -> None:
    cluster.answers["request.policy.history"] = HISTORY
    found = cluster.run("policy", "history", "-o", "json").json
    assert found[0]["change"]["steps"][1] == {"key": WEB, "before": {"a": 1}, "after": {"a": 2}}
    assert cluster.messages("request.policy.history")[0].brief is False


def test_empty_policy_history_prints_notice(cluster: FakeCluster) -> None:
    cluster.answers["request.policy.history"] = PolicyHistory((), Revision(0))
    assert cluster.run("policy", "history").err == "no revisions\n"


def test_policy_blame_shows_revisions_of_rules_matching_flow(cluster: FakeCluster) -> None:
    ingress = replace(explained().ingress, rules=(RulePath(DB, "spec.ingress[0]"),), isolated_by=(WEB,))
    origins = (Origin(DB, "spec.ingress[0]", row(42, "apply", DB)), Origin(WEB, "", None))
    cluster.answers["request.policy.blame"] = Blamed(explained(ingress=ingress), origins)
    run = cluster.run("policy", "blame", "shop/web", "shop/db", "5432/TCP")
    assert run.table == [
        ["shop/web -> shop/db 5432/TCP: DENIED"],
        ["POLICY", "RULE", "REVISION", "TIME", "AUTHOR", "CAUSE"],
        ["shop/db", "spec.ingress[0]", "42", format_time(NOW), "ann", "apply"],
        ["shop/web", "(isolates)", "before the history", "-", "-", "-"],
    ]
    (request,) = cluster.messages("request.policy.blame")
    assert (request.source.name, request.destination.name, request.port) == ("shop/web", "shop/db", "5432/TCP")


def test_policy_blame_reports_when_no_policy_applies_to_flow(cluster: FakeCluster) -> None:
    cluster.answers["request.policy.blame"] = Blamed(explained(ingress=ALLOWED), ())
    assert cluster.run("policy", "blame", "a", "b", "80/TCP").err == "no policy applies to this flow\n"
