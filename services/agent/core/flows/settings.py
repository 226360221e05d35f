"""The agent's ``flow_metrics.*`` settings."""

from msgspec import Struct
from msgspec.structs import force_setattr

from cilia.flows.hubble.metric_options import CONTEXT_LABELS, IDENTIFIERS, OPTIONS
from services.agent.base.validation import check_range, refuse

MAX_SERIES = 16_384
"""Maximum number of flow metric series, because rendering them for a scrape blocks the agent."""


class FlowMetricsConfig(Struct, frozen=True, kw_only=True):
    """The ``hubble_*`` metrics, which count flow events."""

    enabled: bool = True
    """Count flow events. This takes effect only with ``telemetry.listen`` or
    ``telemetry.otlp_endpoint``.
    """
    context: tuple[str, ...] = ()
    """Additional metric labels that identify the ends of a flow. The choices are
    ``source_namespace``, ``source_workload``, ``source_pod``, ``destination_namespace``,
    ``destination_workload`` and ``destination_pod``.
    """
    source_context: tuple[str, ...] = ()
    """Value of the metric label ``source``: the first of these that the sender has. The choices are
    ``namespace``, ``pod``, ``pod-name``, ``workload``, ``workload-name``, ``app``, ``identity``,
    ``reserved-identity``, ``dns`` and ``ip``. If empty, there is no such label.
    """
    destination_context: tuple[str, ...] = ()
    """Value of the metric label ``destination``, with the same choices as
    ``flow_metrics.source_context``.
    """
    options: tuple[str, ...] = ()
    """Options of single metrics (docs/reference/monitoring.md). The choices are ``dns:query``,
    ``flow:l7``, ``http:v1``, ``policy:match``, ``flows-to-world:any-drop``, ``flows-to-world:port``
    and ``flows-to-world:syn-only``.
    """
    most_series: int = 2048
    """Maximum number of series with context labels, 0 to 16,384. Series that also have a port, a
    DNS name or an external address have a separate limit of the same size.
    """
    sweep_seconds: float = 60.0
    """Interval at which the series of deleted pods are removed."""

    def __post_init__(self) -> None:
        ends = dict.fromkeys(("source_context", "destination_context"), IDENTIFIERS)
        for name in ends:  # Cilium separates them with a bar
            force_setattr(self, name, tuple(part.strip() for each in getattr(self, name) for part in each.split("|")))
        for name, choices in {"context": CONTEXT_LABELS, "options": OPTIONS, **ends}.items():
            for value in getattr(self, name):
                if value not in choices:
                    refuse(f"flow_metrics.{name}", value, f"must be one of {', '.join(choices)}")
        check_range("flow_metrics.most_series", self.most_series, 0, MAX_SERIES, "series")
        if not self.sweep_seconds > 0:
            refuse("flow_metrics.sweep_seconds", self.sweep_seconds, "must be above 0 seconds")
