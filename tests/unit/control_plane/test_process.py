"""Components of one process fail, log and stop independently."""

import asyncio
import io
import logging

import pytest

from cilia.runtime.diagnostics import logs
from cilia.runtime.diagnostics.metrics import Metrics, add_process_metrics
from cilia.runtime.errors import BadConfig, BadInput
from cilia.runtime.process.hosting import open_stop_event, report_started
from laboratory.wait import wait_until
from services.control_plane.__main__ import CombinedMetrics, find_problems, run
from services.control_plane.runner import Runner
from services.control_plane.settings import Component, Config

log = logging.getLogger(__name__)


@pytest.fixture(autouse=True)
def output(monkeypatch):
    root, level = logging.getLogger(), logging.getLogger().level
    monkeypatch.setattr(logs, "_logs", {})
    monkeypatch.setattr(root, "handlers", [])
    monkeypatch.setattr("services.control_plane.runner.FIRST_BACKOFF_SECONDS", 0.001)
    logs.open_logs(logs.LogConfig(), "control-plane", stream := io.StringIO())
    yield stream
    root.setLevel(level)


async def serve(_):
    add_process_metrics(metrics := Metrics())
    metrics.gauge("leading", "leads", lambda: 1)
    async with open_stop_event() as stop:
        report_started(metrics, lambda: "")
        log.debug("serving")
        await stop.wait()
    log.info("flushed")


async def test_single_process_control_plane_restarts_only_the_crashed_component(output):
    async def crash(_):
        log.debug("hidden")
        raise KeyError("bug")

    stop, verbose = asyncio.Event(), Config(log=logs.LogConfig(level="debug"))
    runners = [Runner(Component("ipam", serve, verbose), stop), Runner(Component("policy", crash, Config()), stop)]
    running = asyncio.gather(*(each.run() for each in runners))
    await wait_until(lambda: runners[1].restarts > 1)
    problems, metrics = find_problems(runners), CombinedMetrics(runners).prometheus().decode()
    stop.set()
    await running
    assert problems == "policy: failed: KeyError('bug')"
    assert 'cilia_leading{component="ipam"} 1' in metrics
    assert 'cilia_component_up{component="policy"} 0' in metrics
    assert metrics.count("\ncilium_process_resident_memory_bytes") == 1
    assert output.getvalue().count(f"debug ipam {__name__}: serving") == 1
    assert "Traceback" in output.getvalue()
    assert "hidden" not in output.getvalue()


async def test_invalid_setting_stops_all_components_of_single_process_control_plane(output):
    async def refuse(_):
        raise BadConfig("pools", "x", source="flag", reason="not a pool")

    entry_points = {"policy": serve, "identity": lambda _: asyncio.Event().wait(), "ipam": refuse}
    with pytest.raises(BadInput, match="ipam: setting 'pools'"):
        await run(Config(), [Component(name, each, Config()) for name, each in entry_points.items()])
    assert f"policy {__name__}: flushed" in output.getvalue()
