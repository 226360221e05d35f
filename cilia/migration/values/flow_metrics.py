"""Converts Hubble's list of metrics to the agent's settings ``flow_metrics.*``."""

from collections.abc import Sequence
from typing import Final

from cilia.contracts.migration import Support
from cilia.flows.hubble.metric_options import CONTEXT_LABELS, IDENTIFIERS, OPTIONS
from cilia.migration.values.conversion import Conversion
from cilia.migration.values.readers import read_list

HELM_KEY: Final = "hubble.metrics.enabled"
METRICS: Final = (
    "dns",
    "drop",
    "flow",
    "flows-to-world",
    "http",
    "httpV2",
    "icmp",
    "policy",
    "port-distribution",
    "tcp",
)
_IMPLIED_OPTIONS: Final = {"flow": "flow:l7", "http": "http:v1", "policy": "policy:match"}
"""Cilia's options for what these metrics always do in Cilium."""
_CONTEXTS: Final = {"sourcecontext": "source_context", "destinationcontext": "destination_context"}


def convert_flow_metrics(to: Conversion) -> None:
    """Convert entries such as ``drop:sourceContext=pod|ip``, and name each part that is lost."""
    entries = to.read(HELM_KEY, lambda value: read_list(value or [], r"\s+"), list[str]())
    settings, lacking, lost = _read_entries(entries)
    for name, values in settings.items():
        if values:
            to.write(f"agent.settings.flow_metrics.{name}", values)
    details = ["flow metrics are on the agent's port, and all have the same context labels"]
    if lost:
        details.insert(0, f"these options are not converted: {', '.join(lost)}")
    if lacking:
        details.insert(0, f"these flow metrics are not exported: {', '.join(lacking)}")
    if entries:
        to.report(HELM_KEY, Support.UNSUPPORTED if lacking else Support.DIFFERENT, "; ".join(details))


def _read_entries(entries: Sequence[str]) -> tuple[dict[str, list[str]], list[str], list[str]]:
    """Return the settings, the metrics that Cilia lacks, and the options that are not converted."""
    contexts: dict[str, list[str]] = {}
    labels, options, lacking, lost = set[str](), set[str](), set[str](), list[str]()
    for entry in entries:
        metric, _, given = entry.partition(":")
        if metric not in METRICS:
            lacking.add(metric)
            continue
        if metric in _IMPLIED_OPTIONS:
            options.add(_IMPLIED_OPTIONS[metric])
        for option in filter(None, given.split(";")):
            name, _, text = option.lower().partition("=")
            values = read_list(text, r"[,|]")
            if name == "labelscontext":
                labels.update(each for each in values if each in CONTEXT_LABELS)
                lost += (f"{metric}:labelsContext={each}" for each in values if each not in CONTEXT_LABELS)
            elif name in _CONTEXTS:
                known = [each for each in values if each in IDENTIFIERS]
                if not known or contexts.setdefault(_CONTEXTS[name], known) != values:
                    lost.append(f"{metric}:{option}")
            elif f"{metric}:{name}" in OPTIONS:
                options.add(f"{metric}:{name}")
            else:
                lost.append(f"{metric}:{option}")
    return {"context": sorted(labels), **contexts, "options": sorted(options)}, sorted(lacking), lost
