"""The metric ``cilium_version``, from which Cilium's dashboards take their list of clusters."""

import os
from typing import Final

from cilia.bus.rpc.reports import BUILD
from cilia.runtime.diagnostics.metrics import Metrics

ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64"}
"""The kernel's name -> Go's name, which Cilium reports."""


def register_version_metric(metrics: Metrics) -> None:
    """Export metrics for Cilia's version and commit."""
    machine = os.uname().machine
    labels = {"version": BUILD.version, "revision": BUILD.commit, "arch": ARCHITECTURES.get(machine, machine)}
    metrics.gauges("cilium_version", "always 1; the labels give Cilia's version", lambda: [(labels, 1)])
