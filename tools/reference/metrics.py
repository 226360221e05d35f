"""Generates the metrics reference (docs/reference) from the function calls that register metrics.

A component registers its metrics only while it runs, so this module reads the names, types and help
texts from the source code. metrics.toml adds the facts that those calls do not show.
"""

import ast
import re
import tomllib
from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path
from pkgutil import resolve_name
from typing import Final, NamedTuple

from services.agent.core.flows.metrics import METRICS as FLOW_METRICS
from tools.reference.markdown import table
from tools.tree import ROOT

CATALOG: Final = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
_REGISTRATION: Final = re.compile(r"\.(count|counters|gauges?|histograms?)\(")
_INTRODUCTION: Final = """\
# Metrics reference

This page lists the Prometheus metrics of each component. [Metrics](monitoring.md) explains how to collect them,
and how they differ from Cilium's. In the labels, *context* stands for the optional
[labels that identify a flow's source and destination](monitoring.md#labels-and-options)."""


class Metric(NamedTuple):
    """One row of the page."""

    name: str
    kind: str
    labels: str
    description: str


def render() -> Iterator[str]:
    """Yield the blocks of the page."""
    rows: dict[str, set[tuple[str, ...]]] = {section: set() for section in CATALOG["sections"]}
    for package, (name, kind, labels, description) in _find_metrics():
        matches = (sections for prefix, sections in CATALOG["prefixes"].items() if name.startswith(prefix))
        for section in next(matches, [package]):
            if section not in rows:
                raise LookupError(f"the metric {name} has no section; add it to [prefixes] in metrics.toml")
            rows[section].add((f"`{name}`", kind, labels or CATALOG["labels"].get(name, ""), description))
    yield _INTRODUCTION
    for section, introduction in CATALOG["sections"].items():
        yield from (f"## {section}", introduction)
        yield table(("metric", "type", "labels", "description"), sorted(rows[section]))


def _find_metrics() -> Iterator[tuple[str, Metric]]:
    """Yield each metric with the name of the package that registers it."""
    yield from (("agent", Metric(name, "counter", "", text)) for name, text in FLOW_METRICS.values())
    for path in (*ROOT.glob("cilia/**/*.py"), *ROOT.glob("services/**/*.py")):
        if _REGISTRATION.search(source := path.read_text()):
            yield from ((path.relative_to(ROOT).parts[1], metric) for metric in read_metrics(source))


def read_metrics(source: str) -> Iterator[Metric]:
    """Yield the metrics that a module registers under literal names.

    A help text must be a literal, or a variable that was last assigned a literal. Otherwise the
    description is empty, which fails the test of the reference.
    """
    variables: dict[str, str] = {}
    nodes = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Assign | ast.Call))
    for node in sorted(nodes, key=lambda each: each.lineno):
        match node:
            case ast.Assign([ast.Name(variable)], value):
                variables[variable] = _literal(value)
            case ast.Call(ast.Attribute(registry, method), [ast.Constant(str(name)), second, *_], keywords):
                labels = ", ".join(each.arg for each in keywords if each.arg)
                text = variables.get(second.id, "") if isinstance(second, ast.Name) else _literal(second)
                if method == "count" and ast.unparse(registry).endswith("metrics"):
                    yield from _counters(name, labels)
                elif method == "gauge":
                    yield Metric(f"cilia_{name}", "gauge", labels, text)
                elif method in ("counters", "gauges", "histogram", "histograms"):
                    yield Metric(name, method.removesuffix("s"), labels, text)


def _counters(part: str, labels: str) -> Iterator[Metric]:
    if part not in CATALOG["counters"]:
        raise LookupError(f"the dataclass of cilia_{part}_* is unknown; add it to [counters] in metrics.toml")
    for field in fields(resolve_name(CATALOG["counters"][part])):
        yield Metric(f"cilia_{part}_{field.name}_total", "counter", labels, field.metadata.get("help", ""))


def _literal(node: ast.expr) -> str:
    return str(node.value) if isinstance(node, ast.Constant) else ""
