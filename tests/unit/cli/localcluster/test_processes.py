"""Commands of a local cluster's processes, and processes ended by pid and start time."""

import subprocess
import sys
from itertools import pairwise
from pathlib import Path

import msgspec
import pytest

from cilia.cli.localcluster.layout import Layout
from cilia.cli.localcluster.processes import HEALTH_FLAG, SERVICES, commands, kill, terminate
from cilia.cli.localcluster.procfs import is_running, start_time
from cilia.cli.localcluster.single_process import merge_components
from cilia.cli.localcluster.state import StartedProcess, UnderlayNode
from cilia.contracts.ids import NodeName
from cilia.runtime.pki.directory import PkiDirectory

LAYOUT = Layout("one")
NODES = [UnderlayNode(NodeName(f"node{number}"), f"172.31.0.1{number}") for number in (1, 2)]


def flag(command: tuple[str, ...], name: str) -> str:
    return command[command.index(f"--{name}") + 1]


def test_local_cluster_start_order_is_etcd_nats_services_agents() -> None:
    names = list(commands(LAYOUT, NODES, 2, "", {}, {}, None))
    assert names[:2] == ["etcd", "nats"]
    assert set(names[2:-2]) == {f"service/{service}-{replica}" for service in SERVICES for replica in (1, 2)}
    assert names[-2:] == ["agent/node1", "agent/node2"]


def test_each_local_cluster_process_runs_in_correct_netns() -> None:
    found = commands(LAYOUT, NODES, 1, "", {}, {}, None)
    assert {name: namespace for name, (namespace, _) in found.items() if name.startswith("agent/")} == {
        "agent/node1": LAYOUT.namespace("node1"),
        "agent/node2": LAYOUT.namespace("node2"),
    }
    assert {namespace for name, (namespace, _) in found.items() if not name.startswith("agent/")} == {LAYOUT.hub}


def test_local_cluster_health_addresses_are_unique_per_process() -> None:
    found = [command for _, command in commands(LAYOUT, NODES, 5, "", {}, {}, None).values() if HEALTH_FLAG in command]
    addresses = [command[command.index(HEALTH_FLAG) + 1] for command in found]
    assert len(set(addresses)) == len(addresses) == 5 * len(SERVICES) + len(NODES)


def test_local_cluster_agent_settings_are_passed_only_to_agents() -> None:
    for name, (_, command) in commands(LAYOUT, NODES, 1, "", {"routing": "native"}, {}, None).items():
        assert ("--routing" in command) == name.startswith("agent/")


def test_otlp_endpoint_is_passed_to_all_cilia_processes() -> None:
    for name, (_, command) in commands(LAYOUT, NODES, 1, "http://collector", {}, {}, None).items():
        if name in ("etcd", "nats"):
            assert "http://collector" not in command
        else:
            assert flag(command, "telemetry-otlp-endpoint") == "http://collector"


def started(*command: str) -> tuple["subprocess.Popen[bytes]", StartedProcess]:
    process = subprocess.Popen([sys.executable, "-c", *command], stdout=subprocess.PIPE)
    assert process.stdout is not None
    process.stdout.readline()
    return process, StartedProcess((), "", process.pid, start_time(process.pid) or 0)


OBEDIENT = "import time; print(flush=True); time.sleep(600)"
STUBBORN = "import signal, time; signal.signal(15, signal.SIG_IGN); print(flush=True); time.sleep(600)"


@pytest.mark.parametrize(("code", "number"), [(OBEDIENT, -15), (STUBBORN, -9)], ids=["obeys", "is killed"])
def test_local_cluster_process_gets_sigterm_before_sigkill(code: str, number: int) -> None:
    process, record = started(code)
    terminate([record], grace_seconds=0.3 if number == -9 else 60)
    assert process.wait() == number
    process.stdout.close()  # type: ignore[union-attr]


def test_process_with_reused_pid_is_not_killed() -> None:
    process, record = started(OBEDIENT)
    former = msgspec.structs.replace(record, started=record.started - 1)
    terminate([former])
    kill(former)
    assert is_running(record)
    kill(record)
    assert process.wait() == -9
    process.stdout.close()  # type: ignore[union-attr]


def test_each_local_cluster_process_uses_its_own_certificate(tmp_path: Path) -> None:
    pki = PkiDirectory(tmp_path, "one")
    for name, (_, command) in commands(LAYOUT, NODES, 2, "", {}, {}, pki).items():
        if name in ("etcd", "nats", "issuer"):  # these are not clients
            continue
        kind, _, each = name.partition("/")
        principal = f"agent.{each}" if kind == "agent" else each.partition("-")[0]
        assert flag(command, "nats-tls") == str(tmp_path / principal)
        assert ("--etcd-tls" in command) == (kind == "service")


def test_local_cluster_passes_component_settings_to_each_replica() -> None:
    found = commands(LAYOUT, NODES, 2, "", {}, {"ipam": {"stale-seconds": "2"}}, None)
    ours = {name for name, (_, command) in found.items() if ("--stale-seconds", "2") in pairwise(command)}
    assert ours == {"service/ipam-1", "service/ipam-2"}


def test_single_process_gets_the_flags_of_each_component_under_its_name() -> None:
    merged = merge_components(LAYOUT, commands(LAYOUT, NODES, 1, "", {}, {"ipam": {"stale-seconds": "7"}}, None), 1)
    _, command = merged["service/control-plane-1"]
    assert (flag(command, "ipam.stale-seconds"), flag(command, "policy.cluster")) == ("7", "one")
