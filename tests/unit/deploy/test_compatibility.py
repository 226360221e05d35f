"""The recording rules give each old metric its old labels, as Prometheus evaluates them."""

import promql_parser as promql
import yaml

from cilia.abi.enums import DropReason
from services.agent.base.metrics.packets import DROP_REASON_LABELS
from tests.unit.deploy.monitoring import ALERTS, documented
from tests.unit.deploy.test_monitoring import promtool
from tools.interface.__main__ import read_releases

FILE = ALERTS.with_name("compatibility.yaml")
RULES = yaml.safe_load(FILE.read_text())["groups"][0]["rules"]
VALUES = {
    "map_group": ["cilia_policy"],
    "reason": [*DROP_REASON_LABELS.values()],
    "source": ["observer_events_queue", "perf_event_ring_buffer"],
    "usage": ["events"],
}


def series():
    """Yield growing series of every documented metric, with the label values that rules select."""
    for name, (kind, labels) in documented().items():
        if kind == "histogram":
            yield from (f'{name}_bucket{{le="1"}}', f'{name}_bucket{{le="+Inf"}}', f"{name}_sum")
            continue
        special = next(iter(labels & VALUES.keys()), "")
        for value in VALUES.get(special, ["x"]):
            pairs = ",".join(f'{label}="{value if label == special else "x"}"' for label in labels)
            yield f"{name}{{{pairs}}}"


def count(expression, expected):
    return {"expr": f"count({expression})", "eval_time": "3m", "exp_samples": [{"labels": "{}", "value": expected}]}


def test_prometheus_recording_rules_give_legacy_metrics_their_legacy_labels(tmp_path):
    released, every_label = (
        read_releases()["12a859c"],
        {"direction", "type", "hook", "map", "map_name", "table", *VALUES},
    )
    names = set(released["metrics"]) - documented().keys()
    assert {rule["record"] for rule in RULES} == names
    checks = [count('cilia_dropped_packets{reason="policy-denied"}', 1)]
    for name in names:
        old = released.get(f"labels {name}", ())
        matchers = ",".join(f'{label}!=""' if label in old else f'{label}=""' for label in every_label)
        checks.append(count(f"{name}{{{matchers}}}", len(DROP_REASON_LABELS) if name == "cilia_dropped_packets" else 1))
    inputs = [{"series": each, "values": "1+1x5"} for each in series()]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}
    (tmp_path / "tests.yaml").write_text(yaml.safe_dump({"rule_files": [str(FILE)], "tests": [test]}))
    promtool("test", "rules", tmp_path / "tests.yaml")


def test_prometheus_recording_rules_map_legacy_drop_reasons_to_current_names():
    rules = [rule for rule in RULES if "labels" in rule]
    assert len(rules) == 21
    for rule in rules:
        (matcher,) = promql.parse(rule["expr"]).expr.matchers.matchers
        assert matcher.value == DROP_REASON_LABELS[DropReason[rule["labels"]["reason"].upper().replace("-", "_")]]
