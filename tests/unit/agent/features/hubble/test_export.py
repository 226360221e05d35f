"""Tests the flow export's line format, settings and accounting of lost flows."""

import asyncio
import json
import threading
from collections import deque
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.contracts.flow_events import DnsDetails
from cilia.flows.hubble.encoder import FlowEncoder
from cilia.flows.hubble.events import events_of
from cilia.flows.hubble.json_lines import LineEncoder, line_of
from cilia.flows.hubble.masks import read_mask
from cilia.runtime.configuration.config import load
from cilia.runtime.errors import BadConfig
from laboratory.wait import wait_until
from services.agent.base.config import Config
from services.agent.core.flows.reader import FlowSignal
from services.agent.features.hubble.export.subsystem import ExportSubsystem
from services.agent.features.hubble.export.writer import QUEUE_FLOWS, CpuBudget, ExportWriter
from tests.fakes.clock import end
from tests.unit.hubble.api.samples import ALLOWED, DENIED, FLOWS, TRACED


def open_export(path: object, **settings: str) -> tuple[ExportSubsystem, Callable[..., None]]:
    given = {f"CILIA_HUBBLE_EXPORT_{name.upper()}": text for name, text in {"file_path": str(path), **settings}.items()}
    config, sinks = load(Config, ["--node=n1", "--ipv4=192.0.2.1"], given), FlowSignal()
    flows: Any = SimpleNamespace(
        sinks=sinks, observers=SimpleNamespace(unshown_with_layer7=lambda: (5, 7)), node_labels=tuple
    )
    return ExportSubsystem(config, flows), sinks.emit


@pytest.mark.parametrize("paths", ["", "verdict", "time l4.TCP.destination_port l7.dns.query source.pod_name"])
def test_flow_export_lines_match_protobuf_json(paths: str) -> None:
    fast = LineEncoder("c", lambda _: ("a=b",), paths=paths.split())
    plain = FlowEncoder("c", lambda _: ("a=b",), read_mask(paths.split()))
    answer = replace(TRACED, sequence=3, source_endpoint='a/"\n', dns=DnsDetails("a.test", "A", latency_us=9))
    for flow in (*FLOWS.values(), answer, replace(ALLOWED, source_port=9, time_ns=10**18)):
        expected = [json.loads(line_of(plain.encode(event))) for event in events_of(flow)]
        assert [*map(json.loads, b"".join(fast.encode(flow)).splitlines())] == expected


async def test_flow_export_flushes_queued_flows_when_agent_stops(capfd) -> None:
    allow = '{"verdict":["DROPPED","ERROR"]},\n {"tcpFlags":[{"FIN":true}]}'
    export, add = open_export(
        "stdout", allowlist=allow, denylist='{"event_type":[{"type":5}]}', fieldmask="verdict Type"
    )
    running = asyncio.create_task(export.loops()["hubble export"]())
    await asyncio.sleep(0)
    add((), [ALLOWED, DENIED, TRACED])
    await end(running)
    found = [json.loads(line)["flow"] for line in capfd.readouterr().out.splitlines()]
    assert found == [{"verdict": "DROPPED", "Type": "L3_L4"}, {"verdict": "FORWARDED", "Type": "L3_L4"}]


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("allowlist", "verdict=DROPPED", "filter 1 is not JSON"),
        ("allowlist", "[{}]", "must be a JSON object"),
        ("allowlist", '{} {"verdikt":[]}', 'filter 2: .*no field named "verdikt"'),
        ("denylist", '{"verdict":["DENIED"]}', "filter 1: .*DENIED"),
        ("denylist", '{"source_ip":["web"]}', "filter 1: .*source_ip"),
        ("denylist", '{"source_pod":"shop/"}', "filter 1: .*source_pod"),
        ("denylist", '{"reply":[true],"reply":[false]}', "given twice"),
        ("denylist", "{}" * 65, "exceed the limit"),
        ("fieldmask", "time,source.podname", "did you mean pod_name"),
        ("file_path", "logs/", "path of a file"),
        ("file_max_size_mb", "0", "must be 1 to"),
    ],
)
def test_invalid_flow_export_setting_error_names_field(name: str, value: str, reason: str) -> None:
    with pytest.raises(BadConfig, match=rf"hubble_export\.{name}.*{reason}"):
        open_export("stdout", **{name: value})


async def test_flow_export_write_failures_show_in_status_and_as_lost_events(tmp_path: Path) -> None:
    (path := tmp_path / "a.log").mkdir()
    export, add = open_export(path)
    running = asyncio.create_task(export.loops()["hubble export"]())
    await wait_until(lambda: "Is a directory" in export.warnings()[0])
    for lost in (2, 4):
        add((), [DENIED])
        await wait_until(lambda lost=lost: f"failed writes: {lost}" in export.warnings()[0])
    path.rmdir()
    add((), [TRACED])
    await wait_until(lambda: "directory" not in export.warnings()[0])
    add((), [TRACED])
    await end(running)
    notice, *flows = map(json.loads, path.read_text().splitlines())
    assert (notice["lost_events"]["num_events_lost"], len(flows)) == ("4", 2)


async def test_flow_export_on_hung_disk_loses_only_flows_that_overflow_its_queue() -> None:
    disk, written, now = threading.Event(), list[bytes](), 0.0

    def append(lines: deque[bytes]) -> None:
        disk.wait()
        written.extend(lines)
        lines.clear()

    writer = ExportWriter(
        "a.log",
        append,
        encode=lambda _: [b"flow"],
        encode_loss=lambda _, count: b"%d" % count,
        unshown=lambda: (0, 0),
        budget=CpuBudget(1),
        clock=lambda: now,
    )
    running = asyncio.create_task(writer.run())
    await asyncio.sleep(0)
    writer.add((), [TRACED] * (QUEUE_FLOWS + 3))
    now = 20.0
    assert "blocked for 20 s; flows lost in the full export queue: 3" in writer.warning()
    disk.set()
    await wait_until(lambda: writer.counters.written == QUEUE_FLOWS)
    now += 45
    assert (written, writer.warning()) == ([b"3", *[b"flow"] * QUEUE_FLOWS], "")
    disk.clear()
    writer.add((), [TRACED])
    await end(running)  # it does not wait for the disk
    disk.set()
