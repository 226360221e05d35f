"""Builds the command lines of a local cluster's processes, and starts and stops the processes.

Each process runs in a network namespace. It is identified by its PID and its start time, because
PIDs are reused.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from itertools import product
from pathlib import Path
from typing import Final

import cilia
from cilia.cli.localcluster.credentials import etcd_options
from cilia.cli.localcluster.discovery import token_file
from cilia.cli.localcluster.encryption import wireguard_environment
from cilia.cli.localcluster.layout import Layout, netns_path
from cilia.cli.localcluster.procfs import cluster_env_marker, is_running, start_time
from cilia.cli.localcluster.programs import find_program, local_environment, run_cilia
from cilia.cli.localcluster.state import StartedProcess, UnderlayNode
from cilia.contracts.installation import ISSUER_PORT
from cilia.runtime.errors import Failure
from cilia.runtime.pki.directory import NATS_CONFIG, PkiDirectory

GRACE_SECONDS: Final = 3.0
FIRST_HEALTH_PORT: Final = 9100
AGENT_METRICS_PORT: Final = 9099
HUBBLE_METRICS_PORT: Final = 9966
HEALTH_FLAG: Final = "--telemetry-listen"
SERVICES: Final = ("ipam", "identity", "policy", "recorder", "operator", "loadbalancer")
MESH: Final = "mesh"
GATEWAY_PORTS: Final = range(2378, 2373, -1)
"""Ports on which remote clusters read this cluster's state, one for each mesh replica."""
MAX_TXN_OPS: Final = 10_000
"""etcd's limit of operations per transaction. A directory of policies is one transaction."""
MAX_REQUEST_BYTES: Final = 10 << 20
"""etcd's request size limit. etcd warns above 10 MiB.

One request contains the changed documents, and their old and new versions for the history.
"""
MAX_PAYLOAD_BYTES: Final = 8 << 20
"""NATS's message size limit. nats-server warns above 8 MiB.

The largest messages are the text of a change, and a dry run's response with the old and new
documents.
"""


PING_SECONDS: Final = 2.0
"""NATS's ping interval. A hung replica keeps receiving requests until it has missed a few pings."""

ServiceSettings = Mapping[str, Mapping[str, str]]
"""Component -> flag name without the leading dashes -> value."""

fork_module: Callable[[tuple[str, ...], Mapping[str, str], Path, int], tuple[int, Callable[[], int]]] | None = None
"""Takes a command, environment, namespace and output; returns the PID and its wait function."""


class EtcdAuthFailed(Failure):
    """etcd's users could not be created."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"failed to create etcd's users: {reason}")


def commands(
    layout: Layout,
    nodes: Iterable[UnderlayNode],
    replicas: int,
    otlp: str,
    agent_settings: Mapping[str, str],
    service_settings: ServiceSettings,
    pki: PkiDirectory | None,
) -> dict[str, tuple[str, tuple[str, ...]]]:
    """Return the processes of a cluster in starting order: name -> (namespace, command).

    Args:
        otlp: Base URL of an OTLP/HTTP collector for all components; empty for no collector.
        agent_settings: Flags for every agent, by name without the leading dashes.
        service_settings: Flags for each component. hubble and mesh are included only if listed.
        pki: Credentials of all processes; None disables TLS.
    """
    hub, address = layout.hub, str(layout.hub_address)
    found: dict[str, tuple[str, tuple[str, ...]]] = {
        "etcd": (hub, _etcd_command(layout, pki)),
        "nats": (hub, (find_program("nats-server"), "-a", address, "-p", "4222", "-c", str(layout.nats_config))),
    }
    numbers, optional = range(1, replicas + 1), service_settings.keys() & {MESH}
    for number, (replica, service) in enumerate((*product(numbers, SERVICES), *product(numbers, optional))):
        name = f"{service}-{replica}"
        settings = _credentials(pki, service, "nats", "etcd") | dict(service_settings.get(service, {}))
        if replicas > 1:
            settings["expected-replicas"] = str(replicas)
        if service == MESH and pki and replicas > 1:
            gateways = [f"{address}:{port}" for port in GATEWAY_PORTS[:replicas]]
            settings |= {"listen": gateways[replica - 1], "advertise": ",".join(gateways)}
        found[f"service/{name}"] = (hub, _service(layout, service, name, FIRST_HEALTH_PORT + number, settings))
    if "hubble" in service_settings:
        found["service/hubble-1"] = (
            hub,
            _hubble_command(layout, _credentials(pki, "hubble", "nats") | {**service_settings["hubble"]}),
        )
    for node in nodes:
        settings = _credentials(pki, f"agent.{node.name}", "nats") | dict(agent_settings)
        found[f"agent/{node.name}"] = (layout.namespace(node.name), _agent_command(layout, node, settings))
    if otlp:
        reporting = ("--telemetry-otlp-endpoint", otlp)
        for name in found.keys() - {"etcd", "nats"}:
            namespace, command = found[name]
            found[name] = (namespace, command + reporting)
    if pki:
        program = (sys.executable, "-P", "-m", "cilia.cli.localcluster.issuer")
        found["issuer"] = (hub, (*program, layout.name, f"{address}:{ISSUER_PORT}"))
    return found


def _credentials(pki: PkiDirectory | None, principal: str, *servers: str) -> dict[str, str]:
    """Return the TLS settings with which a principal authenticates to the given servers."""
    return {f"{server}-tls": str(pki.path / principal) for server in servers} if pki else {}


def write_nats_config(layout: Layout, pki: PkiDirectory | None) -> None:
    """Write the configuration file of nats-server, for the options that have no flag."""
    pings = f'ping_interval: "{PING_SECONDS:g}s"\nping_max: 2\n'
    include = f'include "{layout.credentials.name}/nats/{NATS_CONFIG}"\n' if pki else ""
    layout.nats_config.write_text(f"max_payload: {MAX_PAYLOAD_BYTES}\n{pings}{include}")


def authorize_etcd(layout: Layout) -> None:
    """Create the components' users and permissions in etcd.

    Raises:
        EtcdAuthFailed: ``cilia pki authorize`` failed.
    """
    in_hub = ("nsenter", f"--net={netns_path(layout.hub)}")
    result = run_cilia(
        layout.name, "pki", "authorize", layout.etcd, "--directory", str(layout.credentials), wrapper=in_hub
    )
    if result.returncode:
        raise EtcdAuthFailed(result.stderr.strip())


def start(
    layout: Layout, name: str, namespace: str, command: tuple[str, ...], *, forks: bool = False
) -> StartedProcess:
    """Start a process in a network namespace, and append its output to its log.

    Args:
        forks: Fork Python components from a process that has already imported them. This is faster,
            but /proc then shows the parent's command and environment. It is meant for tests, and
            has no effect unless they have set :data:`fork_module`.
    """
    log = layout.log(name)
    log.parent.mkdir(parents=True, exist_ok=True)
    root = str(Path(cilia.__file__).parent.parent)
    environment = local_environment() | cluster_env_marker(layout.name) | {"PYTHONPATH": root, "PYTHONUNBUFFERED": "1"}
    if name.startswith("agent/"):
        environment = wireguard_environment() | environment
    with log.open("ab") as output:
        if forks and fork_module and command[:3] == (sys.executable, "-P", "-m"):
            pid, wait = fork_module(command[3:], environment, netns_path(namespace), output.fileno())
            _waiters[pid] = wait
            return StartedProcess(command, namespace, pid, start_time(pid) or 0)
        process = subprocess.Popen(
            ["nsenter", f"--net={netns_path(namespace)}", *command],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=environment,
            cwd="/",
            start_new_session=True,
        )
    _waiters[process.pid] = process.wait
    return StartedProcess(command, namespace, process.pid, start_time(process.pid) or 0)


def terminate(processes: Iterable[StartedProcess], *, grace_seconds: float = GRACE_SECONDS) -> None:
    """Send SIGTERM to all processes, and SIGKILL to those that outlast the grace period."""
    ending = list(processes)
    waiting = [process for process in ending if is_running(process)]
    for process in waiting:
        _signal(process, signal.SIGTERM)
        _signal(process, signal.SIGCONT)
    deadline = time.monotonic() + grace_seconds
    while waiting and time.monotonic() < deadline:
        time.sleep(0.02)
        waiting = [process for process in waiting if is_running(process)]
    for process in waiting:
        kill(process)
    for process in ending:
        _reap(process)


def kill(process: StartedProcess) -> None:
    """Send SIGKILL to a process, and wait until it has exited."""
    _signal(process, signal.SIGKILL)
    deadline = time.monotonic() + GRACE_SECONDS
    while is_running(process) and time.monotonic() < deadline:
        time.sleep(0.005)
    _reap(process)


def freeze(process: StartedProcess) -> None:
    """Suspend a process with SIGSTOP. Its connections stay open, but it does not respond."""
    _signal(process, signal.SIGSTOP)


def thaw(process: StartedProcess) -> None:
    """Resume a suspended process with SIGCONT."""
    _signal(process, signal.SIGCONT)


def reload(process: StartedProcess) -> None:
    """Send SIGHUP, so that a process reloads its configuration."""
    _signal(process, signal.SIGHUP)


_waiters: dict[int, Callable[[], int]] = {}
"""PID -> the function that reaps it, for the processes that this process started."""


def _reap(process: StartedProcess) -> None:
    if wait := _waiters.pop(process.pid, None):
        wait()


def _signal(process: StartedProcess, number: signal.Signals) -> None:
    if is_running(process):
        with suppress(ProcessLookupError):
            os.kill(process.pid, number)


def _etcd_command(layout: Layout, pki: PkiDirectory | None) -> tuple[str, ...]:
    client, peer = f"{'https' if pki else 'http'}://{layout.etcd}", "http://127.0.0.1:2380"
    options = {
        "name": "one",
        "data-dir": layout.directory / "etcd",
        "log-level": "error",
        "listen-client-urls": client,
        "advertise-client-urls": client,
        "listen-peer-urls": peer,
        "initial-advertise-peer-urls": peer,
        "initial-cluster": f"one={peer}",
        "max-txn-ops": MAX_TXN_OPS,
        "max-request-bytes": MAX_REQUEST_BYTES,
        "snapshot-count": 1000,  # etcd keeps its log in memory until a snapshot
        "auto-compaction-mode": "periodic",
        "auto-compaction-retention": "10m",
    }
    guarded = etcd_options(pki) if pki else ()
    return (find_program("etcd"), *(f"--{name}={value}" for name, value in options.items()), *guarded)


def _service(layout: Layout, service: str, replica: str, port: int, settings: Mapping[str, str]) -> tuple[str, ...]:
    command = [sys.executable, "-P", "-m", f"services.{service}", "--cluster", layout.name, "--replica", replica]
    command += ["--nats-urls", layout.nats, "--etcd-endpoints", layout.etcd]
    command += ["--etcd-max-txn-ops", str(MAX_TXN_OPS), "--etcd-max-request-bytes", str(MAX_REQUEST_BYTES)]
    command += [HEALTH_FLAG, f"{layout.hub_address}:{port}"]
    if service == "ipam":
        command += ["--pools", ",".join(layout.pools)]
    command += [part for name, value in settings.items() for part in (f"--{name}", value)]
    return tuple(command)


def _hubble_command(layout: Layout, settings: Mapping[str, str]) -> tuple[str, ...]:
    command = [sys.executable, "-P", "-m", "services.hubble", "--cluster", layout.name, "--replica", "hubble-1"]
    command += ["--nats-urls", layout.nats, HEALTH_FLAG, f"{layout.hub_address}:{HUBBLE_METRICS_PORT}"]
    command += ["--api-listen", layout.hubble_api]
    command += ["--web-token-file", str(token_file(layout.name))]
    return (*command, *(part for name, value in settings.items() for part in (f"--{name}", value)))


def _agent_command(layout: Layout, node: UnderlayNode, settings: Mapping[str, str]) -> tuple[str, ...]:
    command = [sys.executable, "-P", "-m", "services.agent", "--cluster", layout.name, "--node", node.name]
    command += ["--ipv4", node.ipv4, "--ipv6", node.ipv6, "--nats-urls", layout.nats]
    command += ["--socket", str(layout.agent_socket(node.name))]
    command += ["--state-directory", str(layout.node_state(node.name))]
    command += ["--pin-directory", str(layout.pins / node.name), HEALTH_FLAG, f"{node.ipv4}:{AGENT_METRICS_PORT}"]
    if "names-enabled" in settings:  # a local cluster must not use the machine's DNS servers
        settings = {"names-resolv-conf": "/dev/null", **settings}
    command += [part for name, value in settings.items() for part in (f"--{name}", value)]
    return tuple(command)


def web_server(name: str, port: int) -> tuple[str, ...]:
    """Return the command of a pod's small HTTP server."""
    return (sys.executable, "-P", "-m", "cilia.cli.localcluster.http_server", name, str(port))
