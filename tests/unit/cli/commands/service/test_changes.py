"""``cilia service apply``, ``delete``, ``mark`` and ``history``."""

import pytest
from msgspec.structs import replace

from cilia.contracts.history import HistoryRow, PolicyHistory, PolicyRevision, PolicyStep
from cilia.contracts.ids import Revision
from cilia.contracts.loadbalancer import DeleteServices, MapForecast, MarkBackend, ServicesChanged
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.policies import ChangeAction, PolicyChange
from cilia.contracts.realisation import NodeRealised, Realised
from cilia.contracts.services import BackendState
from cilia.model.balancing.parse import parse_objects
from cilia.runtime.errors import Refused
from tests.unit.cli.commands.fake_cluster import REFUSED, UNAVAILABLE, FakeCluster
from tests.unit.cli.commands.samples import NODE1, NODE2, TEXT
from tests.unit.model.balancing.texts import pool, service

APPLY, DELETE, MARK, WAIT, HISTORY = (
    f"request.loadbalancer.{call}" for call in ("apply", "delete", "mark", "wait", "history")
)
KEY, REVISION = "Service/shop/web", Revision(42)
CHANGED = ServicesChanged(REVISION, (PolicyChange(KEY, ChangeAction.CREATED),))
FORECAST = (
    MapForecast("cilia_slots", 9, 10),
    MapForecast("cilia_frontends", 1, 10),
    MapForecast("cilia_maglev", 0, 10),
)
FROM_STDIN = ("service", "apply", "-f", "-")


@pytest.fixture(autouse=True)
def accepting(cluster: FakeCluster) -> None:
    cluster.answers |= dict.fromkeys((APPLY, DELETE, MARK), CHANGED)
    cluster.answers[WAIT] = Realised(REVISION, True, (NodeRealised(NODE1, 0, 2.0),))
    cluster.answers["request.policy.wait"] = Realised(REVISION, True)


def test_service_apply_sends_all_objects_in_one_request(cluster: FakeCluster) -> None:
    text = f"{service()}---\n{pool()}"
    run = cluster.run(*FROM_STDIN, "-n", "shop", "-m", "why", "--wait", text=text)
    (request,) = cluster.messages(APPLY)
    assert parse_objects(request.text) == parse_objects(text, namespace="shop")
    assert (request.author, request.message, request.dry_run) == ("ann", "why", False)
    assert (run.code, run.out) == (0, f"created   {KEY}\n")
    assert "revision 42 is in effect on 1 node" in run.err


def test_service_apply_wait_timeout_exits_3_and_names_pending_node(cluster: FakeCluster) -> None:
    cluster.answers[WAIT], cluster.latency_seconds = Realised(REVISION, False, stragglers=(NODE2,)), 1.0
    run = cluster.run(*FROM_STDIN, "--wait", "--timeout", "2", "-o", "json", text=service())
    assert (run.code, run.json["realisation"]["stragglers"]) == (3, ["node2"])
    assert "waiting for node2" in run.err


def test_service_apply_wait_fails_with_the_reason_while_to_services_rules_lag(cluster: FakeCluster) -> None:
    late = Realised(REVISION, False, stragglers=(NODE2,), reasons=("node2: the map is full",))
    cluster.answers["request.policy.wait"], cluster.latency_seconds = late, 1.0
    run = cluster.run(*FROM_STDIN, "--wait", text=service())
    assert run.code == 3
    assert "NOT in effect yet on node2\n  toServices rules: node2: the map is full" in run.err


def test_service_apply_shows_only_nearly_full_bpf_maps_unless_dry_run(cluster: FakeCluster) -> None:
    cluster.answers[APPLY] = replace(CHANGED, forecast=FORECAST, warnings=("it selects no pod",))
    dry, real = (cluster.run(*FROM_STDIN, *more, text=service()) for more in (("--dry-run", "--wait"), ()))
    assert dry.err.splitlines() == [
        "cilia_slots: 9 entries of 10 (90.0 %)",
        "cilia_frontends: 1 entry of 10 (10.0 %)",
        "dry run: nothing was stored",
        "warning: it selects no pod",
    ]
    assert real.err.splitlines()[:2] == ["cilia_slots: 9 entries of 10 (90.0 %)", "revision 42"]
    assert [each.dry_run for each in cluster.messages(APPLY)] == [True, False]


def test_service_apply_reports_all_input_errors_before_connecting(cluster: FakeCluster) -> None:
    run = cluster.run(*FROM_STDIN, text=f"{service('type: Nodeport')}---\n{pool('')}---\nkind: Servce")
    assert (run.code, cluster.sessions) == (2, 0)
    assert [line.split(":")[1] for line in run.err.splitlines()] == ["4", "9", "11", " 3 errors; nothing was changed"]


@pytest.mark.parametrize("kind", ["Deployment", "ServiceAccount", "APIService", "Endpoints", "CiliumNetworkPolicy"])
def test_service_apply_skips_unrelated_resource_kinds_without_strict_flag(cluster: FakeCluster, kind: str) -> None:
    text = f"kind: {kind}\n---\n{service()}"
    run = cluster.run(*FROM_STDIN, "--dry-run=client", text=text)
    assert (run.code, run.out, cluster.sessions) == (0, "valid     Service/default/web\n", 0)
    assert f"{kind} is not a service and was skipped" in run.err
    assert cluster.run(*FROM_STDIN, "--strict", text=text).code == 2


def test_service_apply_fails_on_file_with_only_unrelated_resource_kinds(cluster: FakeCluster) -> None:
    assert "contains no service" in cluster.run(*FROM_STDIN, text=TEXT).err
    run = cluster.run("policy", "apply", "-f", "-", text=service())
    assert (run.code, "'cilia apply', 'delete' and 'validate' accept all kinds" in run.err) == (2, True)


@pytest.mark.parametrize(("answer", "code"), [(REFUSED, 2), (UNAVAILABLE, 3)])
def test_service_command_rejection_and_timeout_have_distinct_exit_codes(
    cluster: FakeCluster, answer: Exception, code: int
) -> None:
    cluster.answers[APPLY] = answer
    run = cluster.run(*FROM_STDIN, text=service())
    assert (run.code, run.out) == (code, "")


@pytest.mark.parametrize(
    ("line", "key"),
    [
        ("service delete shop/web", KEY),
        ("delete svc/web -n shop", KEY),
        (f"service rm {KEY} shop/web", KEY),
        ("service delete -f - -n shop", KEY),
        ("service delete shop/web --dry-run", KEY),
        ("service delete --slice web-1", "EndpointSlice/default/web-1"),
        ("service delete --pool public -n shop", "CiliumLoadBalancerIPPool//public"),
    ],
)
def test_service_delete_accepts_any_form_of_object_name(cluster: FakeCluster, line: str, key: str) -> None:
    assert cluster.run(*line.split(), text=service()).code == 0
    assert cluster.messages(DELETE) == [DeleteServices((key,), "ann", dry_run="--dry-run" in line)]


@pytest.mark.parametrize(
    ("words", "state", "weight"),
    [
        ("web-1 --state maintenance", BackendState.MAINTENANCE, None),
        ("shop/web-1 --weight 0", None, 0),
    ],
)
def test_service_mark_command_sets_only_given_backend_state_or_weight(
    cluster: FakeCluster, words: str, state: BackendState | None, weight: int | None
) -> None:
    run = cluster.run("service", "mark", "shop/web", *words.split(), "--wait", "-o", "json")
    assert run.json["realisation"]["complete"]
    assert cluster.messages(MARK) == [MarkBackend("shop/web", "web-1", state, weight, "ann")]


@pytest.mark.parametrize(
    "line", ["get {}", "delete dns {}", "mark {} a --weight 1", "history --service {}", "trace --from probe --to {}"]
)
def test_cli_suggests_correction_for_misspelt_service_name(cluster: FakeCluster, line: str) -> None:
    cluster.answers[HISTORY] = PolicyHistory((), Revision(0))
    run = cluster.run("service", *line.format("shop/wbe").split())
    assert (run.code, run.err) == (2, "cilia: no service 'shop/wbe'; did you mean shop/web?\n")
    assert not cluster.messages(DELETE) + cluster.messages(MARK)


def test_service_history_lists_revisions_and_shows_one_as_a_diff(cluster: FakeCluster) -> None:
    step = PolicyStep("Service/shop/gone", '{"port":80}', '{"port":81}')
    kept = PolicyHistory((HistoryRow(REVISION, PolicyRevision("ann", 0, "apply", (step,), "why")),), REVISION)
    cluster.answers[HISTORY] = [kept, kept, Refused(Problem(ProblemCode.NOT_FOUND, "none")), kept]
    run = cluster.run("service", "history", "--service", "gone", "-n", "shop")
    assert run.table[1:] == [["42", "-", "ann", "apply: why", "shop/gone"]]
    assert cluster.messages(HISTORY)[0].key == "shop/gone"
    assert cluster.run("service", "history", "42").out.endswith("-port: 80\n+port: 81\n")
    assert "is not in 'cilia service history': the oldest is 42" in cluster.run("service", "history", "7").err
