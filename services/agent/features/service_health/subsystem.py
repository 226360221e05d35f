"""Health check subsystem. It is idle unless a Service uses health checks."""

import asyncio
import errno
import re
import socket
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from itertools import islice
from typing import Final
from urllib.parse import quote

from cilia.contracts.agent_events import AgentEventKind
from cilia.contracts.ids import NodeName
from cilia.contracts.loadbalancer import LOADBALANCER_HEALTH
from cilia.contracts.tables import ONE_SHARD
from cilia.kernel.reach.timeouts import sliced_timeout
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.balancer.directory import ServiceDirectory
from services.agent.core.events.log import EventLog
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.features.node_health.paths import Probe
from services.agent.features.node_health.sockets import ProbeSockets
from services.agent.features.service_health.checker import Checker
from services.agent.features.service_health.ports import HealthPorts
from services.agent.features.service_health.results import Target

MAX_BYTES: Final = 4096
FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 0.01, 1.0
# The groups are not possessive, because Python before 3.11.5 matches such groups wrongly.
STATUS_LINE: Final = re.compile(rb"(?:HTTP/1\.1 1\d\d(?:[^\r]*+\r\n)(?:[^\r]++\r\n)*\r\n)*HTTP/1\.[01] ([2-9]\d\d)\s")
"""Matches the final status of a response, after any interim responses (RFC 9110, 15.2)."""
LOCAL_ERRORS: Final = frozenset((errno.EADDRNOTAVAIL, errno.ENOBUFS, errno.ENOMEM))


class CheckSubsystem(Subsystem):
    """Runs active checks of backends, and serves ``healthCheckNodePort``."""

    def __init__(self, config: Config, node: NodeSubsystem, directory: ServiceDirectory, events: EventLog) -> None:
        self._config, self._nodes, self._events = config, node.tables.nodes, events
        send = partial(node.bus.call, LOADBALANCER_HEALTH)
        self._checker = Checker(events.node, partial(probe, is_alive=self._is_alive), send, self._record_health_change)
        self._ports = self.own(HealthPorts(events.node, self._record_port_conflict))
        directory.service_changed.subscribe(self._checker.update_service)
        directory.service_changed.subscribe(self._ports.update_service)

    def loops(self) -> dict[str, Loop]:
        """Return the loops that check, report and listen."""
        return {
            "backend checks": self._checker.probes.run,
            "backend reports": self._checker.report,
            "health ports": self._ports.listeners.run,
        }

    def errors(self) -> Iterable[str]:
        """Return why results cannot be reported, or why a port is not open."""
        return self._checker.last_error, *islice(self._ports.errors.values(), 1)

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the counters."""
        metrics.count("backend_checks", self._checker.counters)

    async def _is_alive(self, node: str) -> bool:
        if (row := self._nodes.rows(ONE_SHARD).get(NodeName(node))) is None:
            return False
        requested = Probe("node", "tcp", "ipv4", self._config.ipv4, row.ipv4)
        return await ProbeSockets(self._config.health).send(requested) is not None

    def _record_health_change(self, target: Target, failure: str) -> None:
        kind = AgentEventKind.BACKEND_FAILING if failure else AgentEventKind.BACKEND_PASSING
        detail = f"port {target.port} of {target.backend.address}: {failure or 'passes'}"
        self._events.add(kind, target.backend.service, detail=detail)

    def _record_port_conflict(self, service: str, reason: str) -> None:
        self._events.add(AgentEventKind.PORT_TAKEN, service, detail=reason)


async def probe(target: Target, is_alive: Callable[[str], Awaitable[bool]]) -> str:
    """Return why a backend fails its check, or an empty string if it passes.

    Args:
        is_alive: Returns True if a node's kernel responds to probes.

    Raises:
        OSError: The check is inconclusive. Either this node lacks socket resources, or the probe
            timed out on a node that still forwards without its agent, where policy may have dropped
            it.
    """
    address, loop = target.backend.address, asyncio.get_running_loop()
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as opened:
        opened.setblocking(False)
        try:
            async with sliced_timeout(target.check.timeout_seconds):
                await loop.sock_connect(opened, (address, target.port))
                if not target.check.path:
                    return ""
                await loop.sock_sendall(opened, _request(target))
                return await _evaluate_response(opened)
        except TimeoutError:
            if target.absent_node and await is_alive(target.absent_node):
                raise
            return f"no response within {target.check.timeout_seconds:g} s"
        except OSError as error:
            if error.errno in LOCAL_ERRORS:
                raise
            return errno.errorcode.get(error.errno or 0, str(error))


def _request(target: Target) -> bytes:
    address, path = target.backend.address, quote(target.check.path, safe="/?&=%:@+,;!$'()*")
    host = f"[{address}]" if ":" in address else address
    head = f"GET {path} HTTP/1.1\r\nHost: {host}:{target.port}\r\nUser-Agent: cilia-check\r\nConnection: close\r\n\r\n"
    return head.encode()


async def _evaluate_response(opened: socket.socket) -> str:
    response, backoff = b"", Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
    while len(response) < MAX_BYTES and (more := await asyncio.get_running_loop().sock_recv(opened, MAX_BYTES)):
        response += more
        if status := STATUS_LINE.match(response):
            return "" if status[1].startswith((b"2", b"3")) else f"status {status[1].decode()}"
        await backoff.sleep()  # a backend that sends byte by byte must not keep the agent busy
    return "no valid HTTP response"


def open_service_health(core: Core, group: Group) -> None:
    """Open the feature."""
    group.add(CheckSubsystem(core.config, core.node, core.balancer.directory, core.events.log))
