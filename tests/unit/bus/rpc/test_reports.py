"""Tests that a process's diagnostic report has its settings and log, but no secrets."""

import logging
from pathlib import Path

from cilia.bus import BusConfig
from cilia.bus.rpc.reports import report_calls
from cilia.bus.rpc.settings import RunningSettings
from cilia.contracts.messages import Empty
from cilia.contracts.reports import Report
from cilia.runtime.configuration.config import Secret
from cilia.runtime.diagnostics.logs import LogConfig, open_logs
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.diagnostics.telemetry import TelemetryConfig
from cilia.store.kvstore import EtcdConfig
from cilia.store.replica.config import ReplicaConfig

CANARY = "c4n4ry"
URL = f"://ann:{CANARY}@10.0.0.1:4222/{CANARY}?token={CANARY}"
CONFIG = ReplicaConfig(
    replica="policy-1",
    nats=BusConfig(urls=(f"nats{URL}", f"tls{URL}"), tls=Path("/etc/cilia/pki/policy")),
    etcd=EtcdConfig(user="ann", password=Secret(CANARY)),
    telemetry=TelemetryConfig(otlp_endpoint=f"https{URL}"),
)


async def test_diagnostic_report_includes_settings_and_log_without_secrets() -> None:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    try:
        open_logs(LogConfig(), "policy")
        logging.getLogger("cilia").info("connected", extra={"url": f"nats://ann:{CANARY}@10.0.0.1:4222"})
    finally:
        root.handlers[:], root.level = handlers, level
    report = await report_calls("policy-1", RunningSettings("policy-1", CONFIG), Metrics())["report"][1](Empty())
    assert isinstance(report, Report)
    assert CANARY not in repr(report)
    assert report.settings["nats.urls"] == "nats://10.0.0.1:4222,tls://10.0.0.1:4222"
    assert report.settings["nats.tls"] == "/etc/cilia/pki/policy"
    assert "info policy cilia: connected" in report.log[-1]


async def test_many_flow_metrics_do_not_displace_other_metrics_in_diagnostic_report() -> None:
    metrics = Metrics()
    metrics.counters("hubble_drop_total", "drops", lambda: [({"pod": f"{each:0250}"}, 1) for each in range(4096)])
    metrics.gauge("routes", "routes", lambda: 7)
    report = await report_calls("policy-1", RunningSettings("policy-1", CONFIG), metrics)["report"][1](Empty())
    assert isinstance(report, Report)
    assert len(report.metrics) < 300_000
    assert "cilia_routes 7.0" in report.metrics
    assert report.metrics.endswith("} 1.0\n")
