"""Generates the Grafana dashboards in deploy/grafana from tools/dashboards.yaml.

python -m tools.dashboards
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

SOURCE: Final = Path(__file__).with_suffix(".yaml")
TARGET: Final = Path(__file__).parents[1] / "deploy" / "grafana"
DATASOURCE: Final = {"type": "prometheus", "uid": "${datasource}"}
WIDTH: Final = 24
"""Columns of Grafana's grid, which the panels of a row share."""


class Panel(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A graph or a single number. ``queries`` maps each legend to its PromQL expression."""

    title: str
    queries: dict[str, str]
    unit: str = "short"
    type: str = "timeseries"
    description: str = ""
    alarming: float | None = None
    """Threshold at which the number turns red."""


class Dashboard(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A dashboard. ``rows`` maps the title of each row to its panels."""

    title: str
    rows: dict[str, list[Panel]]


def render() -> dict[Path, str]:
    """Return the text of each dashboard's file."""
    dashboards = msgspec.yaml.decode(SOURCE.read_bytes(), type=dict[str, Dashboard])
    return {TARGET / f"{uid}.json": json.dumps(_model(uid, each), indent=1) + "\n" for uid, each in dashboards.items()}


def _model(uid: str, dashboard: Dashboard) -> dict[str, object]:
    source = {"name": "datasource", "label": "Prometheus", "type": "datasource", "query": "prometheus"}
    agents = {"name": "agent", "label": "Agent", "type": "query", "query": "label_values(cilium_endpoint, instance)"}
    choice = {"multi": True, "includeAll": True, "allValue": ".+", "current": {"text": "All", "value": "$__all"}}
    return {
        "uid": uid,
        "title": dashboard.title,
        "tags": ["cilia"],
        "schemaVersion": 39,
        "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "graphTooltip": 1,
        "links": [{"type": "dashboards", "tags": ["cilia"], "keepTime": True, "includeVars": True}],
        "templating": {"list": [source, {**agents, **choice, "datasource": DATASOURCE, "refresh": 2}]},
        "panels": [{"id": number, **panel} for number, panel in enumerate(_panels(dashboard), 1)],
    }


def _panels(dashboard: Dashboard) -> Iterator[dict[str, object]]:
    top = 0
    for title, panels in dashboard.rows.items():
        yield {"type": "row", "title": title, "gridPos": {"x": 0, "y": top, "w": WIDTH, "h": 1}}
        width, height = WIDTH // len(panels), 4 if all(panel.type == "stat" for panel in panels) else 8
        for place, panel in enumerate(panels):
            yield {**_panel(panel), "gridPos": {"x": place * width, "y": top + 1, "w": width, "h": height}}
        top += 1 + height


def _panel(panel: Panel) -> dict[str, object]:
    red = [] if panel.alarming is None else [{"color": "red", "value": panel.alarming}]
    thresholds = {"mode": "absolute", "steps": [{"color": "green", "value": None}, *red]}
    return {
        "type": panel.type,
        "title": panel.title,
        "description": panel.description,
        "datasource": DATASOURCE,
        "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0, "thresholds": thresholds}, "overrides": []},
        "targets": [
            {"refId": chr(letter), "expr": _expand(query), "legendFormat": legend, "exemplar": "_bucket" in query}
            for letter, (legend, query) in enumerate(panel.queries.items(), ord("A"))
        ],
    }


def _expand(query: str) -> str:
    return re.sub(r"\bAGENT\b", 'instance=~"$agent"', query).replace("[]", "[$__rate_interval]")


if __name__ == "__main__":
    for path, text in render().items():
        path.write_text(text)
