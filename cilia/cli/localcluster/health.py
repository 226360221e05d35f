"""Checks the health of a local cluster's processes."""

import socket
import time
from collections.abc import Callable, Collection
from contextlib import closing
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.agent_client import AgentUnreachable, call
from cilia.cli.localcluster.layout import Layout, netns_path
from cilia.cli.localcluster.processes import HEALTH_FLAG
from cilia.cli.localcluster.procfs import is_running
from cilia.cli.localcluster.state import StartedProcess
from cilia.contracts.agent import AGENT_STATUS, AgentState
from cilia.contracts.messages import Empty
from cilia.runtime.errors import Failure, Refused
from cilia.runtime.net.netns import inside

_TIMEOUT_SECONDS: Final = 1.0


class NotHealthy(Failure):
    """Processes of a cluster did not become healthy. ``reasons`` has the problem of each."""

    def __init__(self, reasons: dict[str, str], logs: Path) -> None:
        lines = "".join(f"\n  {name}: {reason}" for name, reason in sorted(reasons.items()))
        super().__init__(f"these processes of the local cluster did not become healthy (logs in {logs}):{lines}")
        self.reasons = reasons


def find_problem(layout: Layout, name: str, process: StartedProcess) -> str:
    """Return the reason why a process is unhealthy, or an empty string if it is healthy."""
    if not is_running(process):
        return f"not running; its last log line: {_last_line(layout.log(name))}"
    kind, _, node = name.partition("/")
    match kind:
        case "etcd":
            return _find_connect_problem(process.namespace, layout.etcd)
        case "nats":
            return _find_connect_problem(process.namespace, layout.nats.removeprefix("nats://"))
        case "issuer":
            return _find_connect_problem(process.namespace, process.command[-1])
        case "agent":
            return _find_agent_problem(layout, node)
        case "web":
            return _find_connect_problem(process.namespace, f"127.0.0.1:{process.command[-1]}")
        case _:
            return _find_http_problem(process.namespace, process.command[process.command.index(HEALTH_FLAG) + 1])


def wait_until_healthy(
    layout: Layout,
    processes: dict[str, StartedProcess],
    *,
    timeout_seconds: float,
    progress: Callable[[str], None] = lambda _: None,
) -> None:
    """Wait until all processes are healthy. Call ``progress`` with each name as that happens.

    Raises:
        NotHealthy: The timeout expired, or a process exited.
    """
    deadline = time.monotonic() + timeout_seconds
    waiting = dict(processes)
    while True:
        reasons = {name: find_problem(layout, name, process) for name, process in waiting.items()}
        for name, reason in reasons.items():
            if not reason:
                del waiting[name]
                progress(name)
        if not waiting:
            return
        if time.monotonic() > deadline or any(not is_running(process) for process in waiting.values()):
            raise NotHealthy({name: reason for name, reason in reasons.items() if reason}, layout.directory / "logs")
        time.sleep(0.05)


def wait_until_routable(layout: Layout, nodes: Collection[str], *, timeout_seconds: float) -> None:
    """Wait until every node can route to all other nodes' pods. Agents report ready before that.

    Raises:
        NotHealthy: The timeout expired.
    """
    deadline = time.monotonic() + timeout_seconds
    pending = set(nodes)
    while pending := {node for node in pending if not _knows_all_nodes(layout, node, len(nodes))}:
        if time.monotonic() > deadline:
            raise NotHealthy(
                dict.fromkeys(pending, "its agent has not yet set up routing to all other nodes"),
                layout.directory / "logs",
            )
        time.sleep(0.02)


def _knows_all_nodes(layout: Layout, node: str, nodes: int) -> bool:
    try:
        status = call(layout.agent_socket(node), AGENT_STATUS, Empty(), timeout_seconds=_TIMEOUT_SECONDS)
    except (AgentUnreachable, Refused):
        return False
    rows = {table.name: table.rows for table in status.tables}
    return rows.get("nodes") == nodes and not any(loop.pending for loop in status.loops)


def _last_line(log: Path) -> str:
    lines = log.read_text(errors="replace").splitlines() if log.exists() else []
    return lines[-1] if lines else "nothing"


def _open_socket(namespace: str) -> socket.socket:
    with inside(netns_path(namespace)):
        opened = socket.socket()
    opened.settimeout(_TIMEOUT_SECONDS)
    return opened


def _split_address(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


def _find_connect_problem(namespace: str, address: str) -> str:
    with closing(_open_socket(namespace)) as probe:
        try:
            probe.connect(_split_address(address))
        except OSError as error:
            return f"{address}: {error}"
    return ""


def _find_http_problem(namespace: str, address: str) -> str:
    with closing(_open_socket(namespace)) as probe:
        try:
            probe.connect(_split_address(address))
            probe.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
            head, _, body = probe.recv(4096).decode(errors="replace").partition("\r\n\r\n")
        except OSError as error:
            return f"{address}: {error}"
    return "" if " 200 " in head.partition("\r\n")[0] else f"{address}: {body.strip() or head}"


def _find_agent_problem(layout: Layout, node: str) -> str:
    try:
        status = call(layout.agent_socket(node), AGENT_STATUS, Empty(), timeout_seconds=_TIMEOUT_SECONDS)
    except (AgentUnreachable, Refused) as error:
        return str(error)
    reason = f": {status.ailment}" if status.ailment else ""
    return "" if status.state is AgentState.READY else f"the agent is {status.state}{reason}"
