"""Loads the dashboards, alerts and metrics reference, and checks the labels in PromQL queries."""

import json
import re
from pathlib import Path

import promql_parser as promql
import yaml

from cilia.flows.hubble.metric_options import CONTEXT_LABELS

ROOT = Path(__file__).parents[3]
ALERTS = ROOT / "deploy/prometheus/alerts.yaml"
RULES = {rule["alert"]: rule for group in yaml.safe_load(ALERTS.read_text())["groups"] for rule in group["rules"]}
DASHBOARDS = [json.loads(path.read_text()) for path in sorted((ROOT / "deploy/grafana").glob("*.json"))]
QUERIES = [
    (target["expr"].replace("$__rate_interval", "1m").replace("$agent", ".+"), target["legendFormat"])
    for dashboard in DASHBOARDS
    for panel in dashboard["panels"]
    for target in panel.get("targets", ())
]
"""Expression and legend of each line of each panel."""


def documented(*places: str) -> dict[str, tuple[str, set[str]]]:
    """Return kind and labels by metric, of some sections of the page, or of all."""
    sections = (ROOT / "docs/reference/metrics.md").read_text().split("\n## ")
    text = "\n".join(each for each in sections if not places or each.partition("\n")[0] in places)
    rows = re.findall(r"^\| `(\w+)` \| (counter|gauge|histogram) \|([^|]*)\|", text, re.MULTILINE)
    context = " ".join(CONTEXT_LABELS)
    return {name: (kind, {*re.findall(r"\w+", labels.replace("*context*", context))}) for name, kind, labels in rows}


SERIES = {"up": ("gauge", set[str]())} | {
    f"{name}_bucket" if kind == "histogram" else name: (kind, labels | {"le"} if kind == "histogram" else labels)
    for name, (kind, labels) in documented().items()
}
SERIES["cilia_leading"][1].add("component")  # cilia-control-plane adds this label


def labels_of(expression: promql.Expr) -> set[str]:
    """Return the labels of an expression's result; assert that all which it names exists."""
    match expression:
        case promql.VectorSelector(name=str(name), matchers=matchers):
            assert name in SERIES, f"no metric {name}"
            return _having(SERIES[name][1] | {"job", "instance"}, {each.name for each in matchers.matchers})
        case promql.MatrixSelector(vector_selector=selector):
            return labels_of(selector)
        case promql.ParenExpr(expr=inner):
            return labels_of(inner)
        case promql.AggregateExpr(expr=inner, modifier=modifier):
            by = set(modifier.labels if modifier else ())
            labels = _having(labels_of(inner), by)
            return labels if str(expression.op) == "topk" else by
        case promql.BinaryExpr(lhs=left, rhs=right):
            sides = labels_of(left), labels_of(right)
            assert not all(sides) or sides[0] == sides[1], "sides that never match"
            return sides[0] or sides[1]
        case promql.Call(args=[]):
            return set()
        case promql.Call(func=function, args=[*_, last]):
            labels = labels_of(last)
            if function.name in ("rate", "increase"):
                assert SERIES[last.vector_selector.name][0] != "gauge", "rate of a gauge"
            return _having(labels, {"le"}) - {"le"} if function.name == "histogram_quantile" else labels
    assert isinstance(expression, promql.NumberLiteral), expression
    return set()


def _having(labels: set[str], needed: set[str]) -> set[str]:
    assert needed <= labels, f"no label {needed - labels}"
    return labels
