"""Tests the output, errors and child process cleanup of ``cilia trace``, with a fake bcc."""

import asyncio
import json
import struct
from collections.abc import Callable
from ipaddress import IPv6Address
from pathlib import Path

import pytest
from msgspec.structs import replace

from cilia.cli.commands.trace import tracer
from cilia.cli.commands.trace.tracer import KernelFacts, read_facts
from cilia.contracts.kernel_drops import EndpointPlace
from cilia.kernel.datapath.btf import HEADER, MAGIC, Btf
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.netns import boot_id
from tests.unit.cli.commands.fake_cluster import FakeCluster
from tests.unit.cli.commands.samples import ENDPOINTS
from tests.unit.cli.commands.test_monitor import lines

PLACE = EndpointPlace(boot_id(), 11, 12, 5, "10.0.0.2", "")
Script = Callable[[str], object]


def headers(source: str, destination: str, protocol: int) -> str:
    ports = struct.pack("!HH", 4000, 53) if protocol == 17 else b""
    return struct.pack("=16s16s4sI", IPv6Address(source).packed, IPv6Address(destination).packed, ports, protocol).hex()


ROWS = [
    ("udp_rcv", 3, True, headers("fd00::1", "fd00::2", 17), 2),
    ("tc_run", 9, False, headers("::ffff:10.0.0.1", "::ffff:10.0.0.2", 1), 1),
    ("tc_run", 9, False, "", 5000),
    ("arp_rcv", 77, True, bytes(40).hex(), 1),
]
TELLING = f"echo $$ >$0.pid; echo []; echo '{json.dumps(ROWS)}'; exec cat"


@pytest.fixture(autouse=True)
def bcc(cluster: FakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Script:
    cluster.tables["endpoints"] = ENDPOINTS
    cluster.answers["node.node1.endpoint-place"] = PLACE
    monkeypatch.setattr("asyncio.events.new_event_loop", asyncio.SelectorEventLoop)  # a child takes real time
    monkeypatch.setattr(tracer, "Btf", len)
    monkeypatch.setattr(tracer, "read_facts", lambda _: KernelFacts({}, {3: "NO_SOCKET", 9: "TC_INGRESS"}))
    monkeypatch.setenv("CILIA_BCC_PYTHON", str(tmp_path / "python"))
    (tmp_path / "python").touch(0o755)
    return lambda text: (tmp_path / "python").write_text(f"#!/bin/sh\n{text}\n")


def test_cilia_trace_prints_drops_up_to_count_then_stops_child_process(
    cluster: FakeCluster, bcc: Script, tmp_path: Path
) -> None:
    bcc(TELLING)
    run = cluster.run("trace", "-n", "shop", "web", "--count", "4")
    assert lines(run.out) == [
        "NO_SOCKET in udp_rcv (pod): 2 UDP packets [fd00::1]:4000 -> [fd00::2]:53",
        "TC_INGRESS in tc_run (node): 1 ICMP packet 10.0.0.1 -> 10.0.0.2",
        "TC_INGRESS in tc_run (node): 5,000 other packets",
        "77 in arp_rcv (pod): 1 other packet",
    ]
    assert (run.code, run.err.count("cilia monitor --drops --pod shop/web")) == (0, 1)
    assert not Path("/proc", (tmp_path / "python.pid").read_text().strip()).exists()


def test_cilia_trace_exits_3_if_timeout_ends_before_requested_drop_count(cluster: FakeCluster, bcc: Script) -> None:
    bcc(TELLING)
    assert cluster.run("trace", "shop/web", "--count", "1", "-o", "json").json["function"] == "udp_rcv"
    assert cluster.run("trace", "shop/web", "--count", "5", "--timeout", "0.01").code == 3
    assert cluster.run("trace", "shop/web", "--timeout", "0.01").code == 0


@pytest.mark.parametrize(
    ("script", "said"),
    [
        (f'exec {tracer.SYSTEM_PYTHON} -S "$@"', "install python3-bpfcc"),
        ("echo 'main.c:1: error: no' >&2; echo Traceback >&2; exit 1", "unavailable: main.c:1: error: no\n"),
        ("echo Traceback >&2; echo 'Not permitted' >&2; exit 1", "unavailable: Not permitted\n"),
        ("echo []; printf '[[' ; kill -9 $$", "bcc exited with code -9"),
    ],
)
def test_missing_or_failing_bcc_gives_short_error(cluster: FakeCluster, bcc: Script, script: str, said: str) -> None:
    bcc(script)
    run = cluster.run("trace", "shop/web")
    assert (run.code, said in run.err) == (3, True), run


def test_missing_python_interpreter_is_named_in_error(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CILIA_BCC_PYTHON", "/no/python")
    assert "cannot import bcc in /no/python; install python3-bpfcc" in cluster.run("trace", "shop/web").err


def test_tracing_pod_on_another_machine_fails_and_names_its_node(cluster: FakeCluster) -> None:
    cluster.answers["node.node1.endpoint-place"] = replace(PLACE, boot_id="another")
    run = cluster.run("trace", "shop/web")
    assert (run.code, run.err) == (
        2,
        "cilia: shop/web: is on node1, which is another machine; run 'cilia trace' there\n",
    )


def test_cilia_trace_requires_root(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert cluster.run("trace", "shop/web").err == "cilia: tracing the kernel needs root\n"


def test_missing_kernel_tracepoint_is_reported() -> None:
    with pytest.raises(Unavailable, match="this kernel has no 'btf_trace_kfree_skb'"):
        read_facts(Btf(HEADER.pack(MAGIC, 1, 0, HEADER.size, 0, 0, 0, 0)))
