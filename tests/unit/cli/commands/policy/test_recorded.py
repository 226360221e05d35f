"""Tests the policy subcommands diff, unused, generate and shadow, on flows from a cluster or a
file.
"""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml

from cilia.cli.commands.policy.diff import FailOn
from cilia.client.data import as_data
from cilia.client.formatting import format_time
from cilia.contracts.flows import (
    FlowPage,
    ListFlows,
    PolicyVerdict,
    RecordedFlow,
    RecordedPeer,
    ShadowVerdict,
    ShadowVerdicts,
)
from cilia.contracts.ids import Identity
from cilia.contracts.labels import workload
from cilia.contracts.tables import IdentityRow, PolicyObject
from tests.unit.cli.commands.fake_cluster import FakeCluster
from tests.unit.cli.commands.samples import ENDPOINTS, policy_row

START, HOUR = 1_700_000_000_000_000_000, 3_600_000_000_000
DB, NEW = "CiliumNetworkPolicy/shop/db", "CiliumNetworkPolicy/shop/new"


def peer(namespace: str, app: str) -> RecordedPeer:
    labels = tuple(sorted(map(str, workload(namespace, {"app": app}))))
    return RecordedPeer(labels, f"{namespace}/{app}", identity=1000)


WEB, BENCH, SERVER = peer("shop", "web"), peer("lab", "bench"), peer("shop", "db")


def flow(source: RecordedPeer, destination: RecordedPeer, port: int = 5432, **more: Any) -> RecordedFlow:
    found: dict[str, Any] = {"verdict": PolicyVerdict.ALLOWED, "count": 3, "first_ns": START, "last_ns": START + HOUR}
    return RecordedFlow(source, destination, "TCP", port, **{**found, **more})


FLOWS = (flow(WEB, SERVER, count=100), flow(BENCH, SERVER), flow(SERVER, WEB, 80))


def row(name: str, *rules: Any, app: str = "db", shadow: bool = False) -> PolicyObject:
    """Return a stored policy with rules of ingress."""
    annotations = {"cilia.io/shadow": "true"} if shadow else None
    made = policy_row(name, annotations=annotations)
    body = json.loads(made.document)
    body["spec"] = {"endpointSelector": {"matchLabels": {"app": app}}, "ingress": list(rules)}
    return msgspec.structs.replace(made, document=json.dumps(body))


def allow(app: str, port: str = "5432", namespace: str = "shop") -> Any:
    """Return a rule of ingress."""
    labels = {"app": app, "io.kubernetes.pod.namespace": namespace}
    return {
        "fromEndpoints": [{"matchLabels": labels}],
        "toPorts": [{"ports": [{"port": port, "protocol": "TCP"}]}],
    }


IN_FORCE = {DB: row("db", allow("web"), allow("bench", namespace="lab"), allow("nobody", "9999"))}


@pytest.fixture
def record(cluster: FakeCluster) -> FakeCluster:
    """A cluster with three recorded flows and one policy that allows them."""
    cluster.tables |= {
        "policies": IN_FORCE,
        "endpoints": ENDPOINTS,
        "identities": {Identity(400): IdentityRow(SERVER.labels), Identity(300): IdentityRow(WEB.labels)},
    }

    def page(request: ListFlows) -> FlowPage:
        return FlowPage(tuple(each for each in FLOWS if each.last_ns >= request.since_ns), since_ns=START)

    cluster.answers["request.recorder.flows"] = page
    return cluster


@pytest.fixture
def stricter(tmp_path: Path) -> str:
    path = tmp_path / "new.json"
    path.write_text(row("db", allow("web"), allow("nobody", "9999")).document)
    return str(path)


def test_policy_diff_shows_newly_denied_flows_with_their_policy(record: FakeCluster, stricter: str) -> None:
    run = record.run("policy", "diff", "-f", stricter)
    assert run.code == 1
    header, *rows = run.table
    assert header == ["VERDICT", "SOURCE", "DESTINATION", "PORT", "COUNT", "FIRST SEEN", "LAST SEEN", "BECAUSE OF"]
    assert rows == [
        [
            "newly denied",
            "lab/bench",
            "shop/db",
            "5432/TCP",
            "3",
            format_time(START),
            format_time(START + HOUR),
            "shop/db (default deny)",
        ]
    ]
    assert run.err.splitlines()[-1] == (
        "1 flow newly denied, 0 newly allowed; unchanged: 2 allowed (103 times), 0 denied (0 times)"
    )


@pytest.mark.parametrize(("fail_on", "code"), [("denied", 1), ("any", 1), ("allowed", 0), ("never", 0)])
def test_policy_diff_exit_code_follows_fail_on_flag(
    record: FakeCluster, stricter: str, fail_on: str, code: int
) -> None:
    assert record.run("policy", "diff", "-f", stricter, "--fail-on", fail_on).code == code


def test_policy_diff_fail_on_flag_matches_only_the_given_kind_of_change(record: FakeCluster) -> None:
    from cilia.model.policy.observed.comparison import FlowChange, PolicyDiff, Tally

    change = FlowChange("a", "b", (), (), "TCP", 80, "allowed", (), (), 1, 0, 0)
    none = Tally(0, 0)
    diffs = [PolicyDiff(denied, allowed, none, none) for denied in ((), (change,)) for allowed in ((), (change,))]
    assert {each: [each.is_met(found) for found in diffs] for each in FailOn} == {
        FailOn.DENIED: [False, False, True, True],
        FailOn.CUT: [False, False, True, True],
        FailOn.ALLOWED: [False, True, False, True],
        FailOn.ANY: [False, True, True, True],
        FailOn.NEVER: [False, False, False, False],
    }


def test_policy_diff_shows_flows_newly_allowed_by_deleting_policy(record: FakeCluster) -> None:
    record.tables["policies"] = {DB: row("db", allow("web"))}
    run = record.run("policy", "diff", "--delete", "shop/db", "-o", "json")
    assert [(change["source"], change["recorded"]) for change in run.json["newly_allowed"]] == [
        ("lab/bench", "allowed")
    ]
    assert run.code == 0


def test_policy_diff_reports_when_no_verdict_changes(record: FakeCluster, tmp_path: Path) -> None:
    (tmp_path / "same.json").write_text(IN_FORCE[DB].document)
    run = record.run("policy", "diff", "-f", str(tmp_path / "same.json"))
    assert (run.code, run.out) == (0, "")
    assert "no recorded flow changes its verdict" in run.err


def test_policy_diff_without_policy_change_is_usage_error(record: FakeCluster) -> None:
    run = record.run("policy", "diff")
    assert run.code == 2
    assert run.err.endswith("cilia: policy diff: specify new policies with -f, or policies to remove with --delete\n")


def test_policy_diff_evaluates_only_flows_after_since_time(record: FakeCluster, stricter: str) -> None:
    record.monkeypatch.setattr("time.time_ns", lambda: START + 10 * HOUR)
    assert record.run("policy", "diff", "-f", stricter, "--since", "1h").code == 0
    assert record.messages("request.recorder.flows")[0].since_ns == START + 9 * HOUR


def test_invalid_policy_error_names_file_and_field(record: FakeCluster, tmp_path: Path) -> None:
    (tmp_path / "wrong.json").write_text(IN_FORCE[DB].document.replace("toPorts", "toPort"))
    run = record.run("policy", "diff", "-f", str(tmp_path / "wrong.json"))
    assert run.code == 2
    assert "toPort" in run.err
    assert "wrong.json" in run.err


def test_policy_unused_command_sorts_rules_by_last_hit_with_unused_first(record: FakeCluster) -> None:
    run = record.run("policy", "unused")
    assert run.table == [
        ["POLICY", "RULE", "FLOWS", "COUNT", "LAST HIT"],
        ["shop/db", "spec.ingress[2]", "0", "0", "-"],
        ["shop/db", "spec.ingress[0]", "1", "100", format_time(START + HOUR)],
        ["shop/db", "spec.ingress[1]", "1", "3", format_time(START + HOUR)],
    ]
    assert run.err.endswith("1 of 3 rules unused\n")
    assert run.code == 0
    assert record.run("policy", "unused", "--fail").code == 1
    found = record.run("policy", "unused", "-o", "json").json
    assert [use["count"] for use in found] == [0, 100, 3]


def test_policy_unused_command_succeeds_when_all_rules_are_used(record: FakeCluster) -> None:
    record.tables["policies"] = {DB: row("db", allow("web"))}
    assert record.run("policy", "unused", "--fail").code == 0
    record.tables["policies"] = {}
    assert "no rules" in record.run("policy", "unused", "--fail").err


def test_generated_policies_allow_recorded_flows(record: FakeCluster) -> None:
    run = record.run("policy", "generate", "--from-flows", "--workload", "shop/db")
    assert run.code == 0
    (made,) = list(yaml.safe_load_all(run.out))
    assert made["spec"]["endpointSelector"]["matchLabels"]["app"] == "db"
    assert "verified by the policy engine: " in run.err


def test_policy_generate_fails_without_matching_recorded_flows(record: FakeCluster) -> None:
    run = record.run("policy", "generate", "--from-flows", "--workload", "shop/cart")
    assert run.code == 2
    assert run.err.endswith("cilia: policy generate: no allowed flow was recorded for a matching workload\n")


def test_policy_generate_rejects_conflicting_label_arguments(record: FakeCluster) -> None:
    run = record.run("policy", "generate", "--from-flows", "--labels", "app=a,app=b")
    assert run.code == 2
    assert "cilia: --labels: label " in run.err
    assert "this key already has the value" in run.err


def shadowed() -> dict[str, PolicyObject]:
    return {
        DB: row("db", allow("web"), allow("bench", namespace="lab")),
        NEW: row("new", allow("web"), app="db", shadow=True),
    }


def test_policy_shadow_command_lists_verdicts_that_enforcement_would_change(record: FakeCluster) -> None:
    closing = row("new", allow("gate", "80"), app="web", shadow=True)
    record.tables["policies"] = {**shadowed(), "CiliumNetworkPolicy/shop/other": closing}
    rows = record.run("policy", "shadow").table
    assert rows == [
        ["POLICY IN SHADOW", "WOULD DENY", "TIMES", "WOULD ALLOW", "TIMES"],
        ["shop/new", "0", "0", "0", "0"],
        ["shop/other", "1", "3", "0", "0"],
    ]
    one = record.run("policy", "shadow", "shop/other")
    assert [cells[1:4] for cells in one.table[1:]] == [["shop/db", "shop/web", "80/TCP"]]
    assert {each["policy"] for each in record.run("policy", "shadow", "-o", "json").json} == {
        NEW,
        "CiliumNetworkPolicy/shop/other",
    }


def test_policy_shadow_command_prints_notice_when_list_is_empty(record: FakeCluster) -> None:
    run = record.run("policy", "shadow")
    assert (run.code, run.out) == (0, "")
    assert run.err.endswith("no shadow policies\n")


def test_policy_shadow_command_rejects_enforced_policy(record: FakeCluster) -> None:
    record.tables["policies"] = shadowed()
    run = record.run("policy", "shadow", "shop/db")
    assert run.code == 2
    assert "cilia: shop/db: is not in shadow" in run.err


VERDICTS = ShadowVerdicts(
    "node1",
    (
        ShadowVerdict(FLOWS[0], True, True, (NEW,)),
        ShadowVerdict(FLOWS[1], True, False, (NEW, DB)),
        ShadowVerdict(FLOWS[2], False, True, (DB,)),
    ),
)


def test_policy_shadow_command_streams_verdicts_with_follow_flag(record: FakeCluster) -> None:
    record.published["cilia.v1.shop.shadow"] = [VERDICTS]
    run = record.run("policy", "shadow", "--follow", "--count", "3")
    assert run.out.splitlines() == [
        f"shop/web -> shop/db 5432/TCP ALLOWED, as before, 100 times: {NEW}",
        f"lab/bench -> shop/db 5432/TCP ALLOWED, would be DENIED, 3 times: {NEW}, {DB}",
        f"shop/db -> shop/web 80/TCP DENIED, would be ALLOWED, 3 times: {DB}",
    ]
    assert run.err == "listening; press Ctrl-C to stop\n"


def test_policy_shadow_command_filters_streamed_verdicts_by_policy_name(record: FakeCluster) -> None:
    record.tables["policies"] = shadowed()
    record.published["cilia.v1.shop.shadow"] = [VERDICTS]
    run = record.run("policy", "shadow", "shop/new", "--follow", "--count", "2", "-o", "json")
    assert [msgspec.json.decode(line) for line in run.out.splitlines()] == as_data(VERDICTS.verdicts[:2])


def test_policy_shadow_command_rejects_follow_flag_with_flow_file(record: FakeCluster) -> None:
    run = record.run("policy", "shadow", "--follow", "--flows", "flows.json")
    assert (run.code, run.err) == (2, "cilia: --follow: needs a running cluster; cannot be combined with --flows\n")
    assert record.sessions == 0


@pytest.fixture
def flows_file(tmp_path: Path) -> str:
    path = tmp_path / "flows.json"
    path.write_bytes(msgspec.json.encode(FLOWS))
    return str(path)


def test_policy_diff_works_from_files_without_cluster(
    record: FakeCluster, flows_file: str, stricter: str, tmp_path: Path
) -> None:
    now = tmp_path / "now.json"
    now.write_text(IN_FORCE[DB].document)
    run = record.run("policy", "diff", "--flows", flows_file, "--policies", str(now), "-f", stricter, "-o", "json")
    assert (run.code, [change["source"] for change in run.json["newly_denied"]]) == (1, ["lab/bench"])
    assert record.run("policy", "unused", "--flows", flows_file, "--policies", str(now)).code == 0
    assert record.run("policy", "generate", "--from-flows", "--flows", flows_file, "--workload", "shop/db").code == 0
    assert record.sessions == 0


def test_offline_policy_diff_uses_recorded_verdicts_if_current_policies_are_omitted(
    record: FakeCluster, flows_file: str, stricter: str
) -> None:
    assert record.run("policy", "diff", "--flows", flows_file, "-f", stricter).code == 1
    for words, said in (
        (("diff", "--delete", "shop/db"), "--delete: with --flows, specify the current policies with --policies"),
        (("unused",), "--flows: specify the current policies with --policies"),
    ):
        run = record.run("policy", *words, "--flows", flows_file)
        assert (run.code, run.err) == (2, f"cilia: {said}\n")


def test_policy_command_reads_recorded_flows_from_stdin(record: FakeCluster, flows_file: str) -> None:
    text = Path(flows_file).read_text()
    run = record.run("policy", "generate", "--from-flows", "--flows", "-", "--workload", "shop/db", text=text)
    assert run.code == 0


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("[", "Input data was truncated"),
        ("{}", "Expected `array`"),
        ('[{"source": {}}]', "missing required field `destination`"),
    ],
)
def test_invalid_flow_file_is_named_in_error(record: FakeCluster, text: str, said: str) -> None:
    run = record.run("policy", "generate", "--from-flows", "--flows", "-", text=text)
    assert run.code == 2
    assert run.err.startswith("cilia: -: ")
    assert said in run.err
