"""Tests that dashboards and alerts use only documented metrics, and that alerts fire when they
should.

tests/cluster/test_telemetry.py checks the metrics reference and every query against a real cluster.
"""

import json
import re
import subprocess
from itertools import product
from pathlib import Path

import pytest
import yaml
from promql_parser import parse

from services.agent.base.metrics.packets import DROP_REASON_LABELS
from tests.unit.deploy.monitoring import ALERTS, DASHBOARDS, QUERIES, RULES, labels_of
from tools.dashboards import TARGET, render


def promtool(*arguments: str | Path) -> None:
    run = subprocess.run(["promtool", *arguments], capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout + run.stderr


def test_committed_dashboards_match_generator_output() -> None:
    assert {path: path.read_text() for path in TARGET.iterdir()} == render(), "python -m tools.dashboards"


def test_dashboard_panels_fill_the_grid_without_overlap() -> None:
    for dashboard in DASHBOARDS:
        places = [panel["gridPos"] for panel in dashboard["panels"]]
        cells = [(at["y"] + y, at["x"] + x) for at in places for y in range(at["h"]) for x in range(at["w"])]
        assert sorted(cells) == [*product(range(len(cells) // 24), range(24))]


@pytest.mark.parametrize(("query", "legend"), QUERIES)
def test_dashboard_panels_use_existing_metrics_and_distinct_legends(query: str, legend: str) -> None:
    labels = labels_of(parse(query))
    assert labels - {"job"} <= set(re.findall(r"{{(\w+)}}", legend)) <= labels
    assert "instance" not in labels or query.startswith("topk")


@pytest.mark.parametrize("name", RULES)
def test_alerts_use_existing_metrics_and_labels(name: str) -> None:
    rule = RULES[name]
    assert set(re.findall(r"\$labels\.(\w+)", str(rule["annotations"]))) <= labels_of(parse(rule["expr"]))
    for reasons in re.findall(r'reason=~"(.*?)"', rule["expr"]):
        assert set(reasons.split("|")) <= set(DROP_REASON_LABELS.values())


@pytest.mark.parametrize(
    ("query", "fault"),
    [
        ("rate(hubble_drops_total[1m])", "no metric"),
        ('cilium_bpf_map_pressure{map="x"} > 1', "no label"),
        ("max by (reason) (sum by (protocol) (hubble_drop_total))", "no label"),
        ("histogram_quantile(0.5, sum(cilium_policy_implementation_delay_bucket))", "no label"),
        ("rate(cilium_endpoint[1m])", "rate of a gauge"),
        ("cilium_drop_count_total / cilium_forward_count_total", "never match"),
    ],
)
def test_promql_checker_detects_query_that_matches_nothing(query: str, fault: str) -> None:
    with pytest.raises(AssertionError, match=fault):
        labels_of(parse(query))


def test_promtool_accepts_config_and_rules() -> None:
    promtool("check", "config", "--lint-fatal", ALERTS.with_name("prometheus.yaml"))


def alert_tests(name: str, inputs: dict[str, list[str]]) -> list[dict[str, object]]:
    return [
        {
            "interval": "1m",
            "input_series": [{"series": series, "values": values[firing]} for series, values in inputs.items()],
            "promql_expr_test": [
                {
                    "expr": f'count(ALERTS{{alertname="{name}", alertstate="firing"}}) or vector(0)',
                    "eval_time": "30m",
                    "exp_samples": [{"labels": "{}", "value": firing}],
                }
            ],
        }
        for firing in (0, 1)
    ]


def test_each_alert_has_firing_and_non_firing_test_case(tmp_path: Path) -> None:
    """Each case evaluates only the rules that read its series; the others would have no input."""
    cases = yaml.safe_load(Path(__file__).with_name("alert_cases.yaml").read_text())
    assert cases.keys() == RULES.keys()
    groups = yaml.safe_load(ALERTS.read_text())["groups"]
    for name, inputs in cases.items():
        metrics = [series.partition("{")[0] for series in inputs]
        readers = {name, *(other for other, rule in RULES.items() if any(each in rule["expr"] for each in metrics))}
        kept = [group | {"rules": [rule for rule in group["rules"] if rule["alert"] in readers]} for group in groups]
        rules = tmp_path / f"{name}.rules"
        rules.write_text(json.dumps({"groups": kept}))
        (tmp_path / name).write_text(json.dumps({"rule_files": [str(rules)], "tests": alert_tests(name, inputs)}))
    promtool("test", "rules", *(tmp_path / name for name in cases))
