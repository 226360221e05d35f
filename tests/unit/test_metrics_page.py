"""docs/metrics.md has every metric of the code, with the help text that the code gives it.

A cluster shows the names, too (tests/cluster/test_telemetry.py); this needs none.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from services.agent.flows.metrics import METRICS

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "metrics.md").read_text()
ROWS = re.findall(r"^\| `(\w+)` \| (\w+) \| [^|]* \| (.*) \|$", PAGE, re.MULTILINE)
KINDS = {
    "gauge": "gauge",
    "gauges": "gauge",
    "counters": "counter",
    "histogram": "histogram",
    "histograms": "histogram",
}
"""Kind of metric by method of ``Metrics``."""
SOURCES = [
    (path, ast.parse(path.read_text()))
    for room in ("cilia", "services")
    for path in sorted((ROOT / room).rglob("*.py"))
]


def counters() -> Iterator[tuple[str, str]]:
    """Yield field and help text of every counter in the code."""
    for _, tree in SOURCES:
        for node in ast.walk(tree):
            if isinstance(node, ast.AnnAssign) and isinstance(node.value, ast.Call) and _name(node.value) == "counter":
                assert isinstance(node.target, ast.Name)
                yield node.target.id, _text(node.value.args[0])


def named() -> Iterator[tuple[str, str, str]]:
    """Yield name, kind and help text, where it is a plain text, of every other metric."""
    yield from ((name, "counter", text) for name, text in METRICS.values())
    for _, tree in SOURCES:
        for node in ast.walk(tree):
            if isinstance(node, ast.Call) and _name(node) in KINDS and node.args[2:] and _text(node.args[0]):
                prefix = "cilia_" if _name(node) == "gauge" else ""
                yield prefix + _text(node.args[0]), KINDS[_name(node)], _text(node.args[1])


def _name(call: ast.Call) -> str:
    return str(getattr(call.func, "id", "") or getattr(call.func, "attr", ""))


def _text(node: ast.expr) -> str:
    return str(node.value) if isinstance(node, ast.Constant) else ""


def test_there_are_metrics_of_all_kinds() -> None:
    assert len(list(counters())) > 30
    assert len(list(named())) > 25
    assert {kind for _, kind, _ in ROWS} == {"counter", "gauge", "histogram"}


def test_every_counter_is_on_the_page_with_its_text() -> None:
    documented = {(name, text) for name, kind, text in ROWS if kind == "counter"}
    missing = [
        (field, text)
        for field, text in counters()
        if not any(name.endswith(f"_{field}_total") and text == found for name, found in documented)
    ]
    assert missing == []


def test_every_other_metric_is_on_the_page_with_its_kind_and_text() -> None:
    documented = {*ROWS, *((name, kind, "") for name, kind, _ in ROWS)}
    assert set(named()) - documented == set()


def test_every_metric_of_the_page_is_in_the_code() -> None:
    fields, names = set(counters()), {name for name, _, _ in named()}
    stale = [
        name
        for name, _, text in ROWS
        if name not in names and not any(name.endswith(f"_{field}_total") and text == found for field, found in fields)
    ]
    assert stale == []
