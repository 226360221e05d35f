"""Metrics about the data imported from each remote cluster. Only the leader reports values."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from cilia.contracts.mesh import Reach
from cilia.contracts.mesh_service import RemoteReport
from cilia.runtime.diagnostics.metrics import Metrics, Series
from services.mesh.imports.quota import COUNTED_KINDS


@dataclass(slots=True)
class Counters:
    """The event counters of one remote cluster's import."""

    failures: int = 0
    lists: int = 0
    changes: int = 0
    throttled_seconds: float = 0.0


def register_import_metrics(
    metrics: Metrics, reports: Callable[[], Iterable[RemoteReport]], counters: Mapping[str, Counters]
) -> None:
    """Register the metrics of all remote clusters."""

    def reported(read: Callable[[RemoteReport], float | None]) -> Callable[[], Series]:
        return lambda: [(_labels(each), value) for each in reports() if (value := read(each)) is not None]

    def counted(field: str) -> Callable[[], Series]:
        return lambda: [({"target_cluster": name}, getattr(each, field)) for name, each in counters.items()]

    def rows() -> Series:
        return [
            ({**_labels(each), "kind": kind.value}, getattr(each.counts, kind))
            for each in reports()
            for kind in COUNTED_KINDS
        ]

    is_ready = reported(lambda each: each.standing.reach is Reach.READY)
    metrics.gauges("cilia_mesh_remote_ready", "1 while a remote cluster is synced and sends heartbeats", is_ready)
    age = reported(lambda each: each.age_seconds)
    metrics.gauges("cilia_mesh_remote_age_seconds", "time since a remote cluster's last heartbeat", age)
    metrics.gauges(
        "cilia_mesh_remote_rows", "records (such as nodes and endpoints) accepted from a remote cluster", rows
    )
    refused = reported(lambda each: each.refused)
    metrics.gauges(
        "cilia_mesh_remote_refused_rows",
        "records (such as nodes and endpoints) rejected from a remote cluster",
        refused,
    )
    metrics.counters(
        "cilia_mesh_remote_failures_total", "failed or interrupted connections to a remote cluster", counted("failures")
    )
    metrics.counters(
        "cilia_mesh_remote_lists_total", "full reads of the state that a remote cluster exports", counted("lists")
    )
    metrics.counters(
        "cilia_mesh_remote_changes_total",
        "records of a remote cluster written to or removed from the local etcd",
        counted("changes"),
    )
    waited = counted("throttled_seconds")
    metrics.counters(
        "cilia_mesh_remote_throttled_seconds_total",
        "time that a remote cluster's changes waited for the rate limit",
        waited,
    )


def _labels(report: RemoteReport) -> dict[str, str]:
    return {"target_cluster": report.remote.membership.name}
