"""Creates test pods on request (:mod:`cilia.contracts.probes`), and removes abandoned ones.

Only a file descriptor holds a test pod's network namespace. When the agent exits, only the pod's
state file remains. The restarted agent cleans it up as for any deleted pod.
"""

import asyncio
import logging
import os
import socket
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cilia.bus.rpc.calls import Calls
from cilia.contracts import probes
from cilia.contracts.agent import CreateEndpoint, EndpointReference
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.contracts.probes import (
    DNS_PORT,
    HTTP_PORT,
    TCP_PORTS,
    UDP_PORTS,
    Attempt,
    Attempted,
    CloseProbes,
    OpenProbe,
    Probe,
    ProbeProtocol,
)
from cilia.kernel.reach.applications import (
    answer_query,
    answer_request,
    answer_tcp_query,
    serve_tcp,
    try_http,
    try_lookup,
)
from cilia.kernel.reach.attempts import Outcome, try_icmp, try_tcp, try_tcp_request, try_udp
from cilia.kernel.reach.echo import UdpEcho, echo_tcp
from cilia.kernel.reach.sockets import Host, listen, open_socket
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Refused
from cilia.runtime.net.netns import new_netns
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.errors import BadField, UnknownEndpoint
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.api.problems import with_api_errors
from services.agent.core.api.validation import check_endpoint
from services.agent.core.assembly import Core
from services.agent.core.endpoint.store import Pod
from services.agent.core.endpoint.subsystem import EndpointSubsystem

MAX_PROBES: Final = 16
"""Maximum number of test pods on a node."""
IDLE_SECONDS: Final = 120.0
POLL_SECONDS: Final = 10.0
MAX_ATTEMPT_SECONDS: Final = 10.0
TCP_BYTES: Final = 20_000
"""Data of a TCP attempt. It fills packets at any usual MTU, so that a wrong MTU shows."""
log = logging.getLogger(__name__)

NODE_CONNECTION_SECONDS: Final = 10.0
"""Lifetime of a connection to the node's echo server, which other machines can reach too."""


# Test pod for connectivity checks: a network namespace with echo servers, held by the agent.


class ProbePod:
    """A test pod that echoes the data sent to its ports.

    Args:
        netns: Descriptor of its network namespace. This object closes it.
    """

    def __init__(self, netns: int) -> None:
        self._netns = netns
        self._servers: list[asyncio.Server | UdpEcho] = []

    @property
    def netns(self) -> Path:
        """Path of its network namespace, valid while the descriptor is open."""
        return Path(f"/proc/{os.getpid()}/fd/{self._netns}")

    def open_socket(self, kind: socket.SocketKind, protocol: int = 0, *, to: str = "") -> socket.socket:
        """Open a non-blocking socket in the pod's namespace. The caller closes it."""
        return open_socket(self.netns, kind, protocol, to=to)

    async def serve(self) -> None:
        """Start the DNS, HTTP and echo servers."""
        self._servers.append(UdpEcho(listen(self, DNS_PORT, socket.SOCK_DGRAM), answer_query))
        self._servers.append(await serve_tcp(listen(self, DNS_PORT), answer_tcp_query))
        self._servers.append(await serve_tcp(listen(self, HTTP_PORT), answer_request))
        for port in TCP_PORTS:
            self._servers.append(await echo_tcp(listen(self, port)))
        for port in UDP_PORTS:
            self._servers.append(UdpEcho(listen(self, port, socket.SOCK_DGRAM)))

    def close(self) -> None:
        """Stop the echo servers, and release the network namespace."""
        for server in self._servers:
            server.close()
        os.close(self._netns)


class NodeEcho:
    """TCP echo server in the node's own network namespace, shared by all tests that run."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._server: asyncio.Server | None = None

    async def open(self) -> int:
        """Start listening; return the port, or 0 if another program has it."""
        if self._server is None:
            try:
                listener = listen(Host(), self._port, shares_port=True)  # with the health beacon
                self._server = await echo_tcp(listener, seconds=NODE_CONNECTION_SECONDS)
            except OSError as error:
                log.warning("cannot listen on TCP port %d for the connectivity test: %s", self._port, error)
                return 0
        return self._port

    def close(self) -> None:
        """Stop listening."""
        if self._server is not None:
            self._server.close()
            self._server = None


@dataclass(slots=True)
class _ProbeRecord:
    """A test pod's record. ``pod`` is None while it is being created."""

    reference: EndpointReference
    used: float
    """Event loop time of the latest request that used the test pod."""
    pod: ProbePod | None = None
    node_listens: bool = False


class ProbeSubsystem(Subsystem):
    """The node's test pods, by ``namespace/name``."""

    def __init__(
        self, kernel: Kernel, endpoints: EndpointSubsystem, make_netns: Callable[[], int] = new_netns, *, echo_port: int
    ) -> None:
        self._echo = NodeEcho(echo_port)
        self._run_blocking = kernel.links.run
        self._lifecycle = endpoints.lifecycle
        self._make_netns = make_netns
        self._probes: dict[str, _ProbeRecord] = {}
        self._opened = Wakeup()

    def calls(self) -> Calls:
        """Return the handlers that create, use and remove test pods."""
        return {
            **probes.AGENT_PROBE_OPEN.handled_by(with_api_errors(self._open)),
            **probes.AGENT_PROBE_ATTEMPT.handled_by(with_api_errors(self._attempt_connection)),
            **probes.AGENT_PROBE_CLOSE.handled_by(with_api_errors(self._close)),
        }

    def loops(self) -> dict[str, Loop]:
        """Return the loop that removes abandoned test pods."""
        return {"probes": self._remove_idle}

    def close(self) -> None:
        """Release the network namespaces, which also deletes their links."""
        for probe in self._probes.values():
            if probe.pod is not None:
                probe.pod.close()
        self._probes.clear()
        self._echo.close()

    async def _open(self, request: OpenProbe) -> Probe:
        name = f"{request.namespace}/{request.name}"
        if name in self._probes:
            raise Refused(
                Problem(ProblemCode.CONFLICT, f"connectivity test pod {name} already exists", "name", request.name)
            )
        if len(self._probes) >= MAX_PROBES:
            raise Refused(
                Problem(ProblemCode.EXHAUSTED, f"a node can have at most {MAX_PROBES} connectivity test pods")
            )
        reference = EndpointReference(namespace=request.namespace, name=request.name)
        self._probes[name] = opened = _ProbeRecord(reference, _now())
        self._opened.set()
        try:
            opened.pod, endpoint = await self._create_pod(request, reference)
        finally:
            is_wanted = self._probes.get(name) is opened
            if opened.pod is None and is_wanted:
                del self._probes[name]
        if not is_wanted:
            await self._remove_pod(opened)
            raise Refused(
                Problem(ProblemCode.CONFLICT, f"connectivity test pod {name} was deleted during its creation")
            )
        opened.node_listens = request.node_listens
        echo_port = await self._echo.open() if request.node_listens else 0
        return Probe(endpoint.ipv4, endpoint.ipv6, endpoint.identity, echo_port, serves_applications=True)

    async def _create_pod(self, request: OpenProbe, reference: EndpointReference) -> tuple[ProbePod, Pod]:
        """Create a test pod with its echo servers. On failure, undo all steps."""
        pod = ProbePod(await self._run_blocking(self._make_netns))
        try:
            wanted = CreateEndpoint(request.namespace, request.name, str(pod.netns), request.labels)
            check_endpoint(wanted)
            endpoint = await self._lifecycle.create(wanted)
            try:
                await pod.serve()
            except BaseException:
                await self._lifecycle.delete(reference)
                raise
        except BaseException:
            pod.close()
            raise
        return pod, endpoint

    async def _attempt_connection(self, request: Attempt) -> Attempted:
        if not 0 < request.seconds <= MAX_ATTEMPT_SECONDS:
            raise BadField("seconds", request.seconds, f"must be above 0 and up to {MAX_ATTEMPT_SECONDS:g}")
        client: Host | ProbePod = Host()
        if request.source:
            probe = self._probes.get(request.source)
            if probe is None or probe.pod is None:
                raise UnknownEndpoint("source", request.source)
            probe.used = _now() + request.seconds
            client = probe.pod
        return Attempted(*await _try_protocol(client, request))

    async def _close(self, request: CloseProbes) -> Empty:
        await self._remove(lambda probe: probe.reference.namespace == request.namespace)
        return Empty()

    async def _remove_idle(self) -> None:
        """Remove test pods that have been unused for IDLE_SECONDS, until cancelled."""
        while True:
            await self._opened.wait()
            while self._probes:
                await asyncio.sleep(POLL_SECONDS)
                await self._remove(lambda probe: probe.used + IDLE_SECONDS < _now())

    async def _remove(self, is_meant: Callable[[_ProbeRecord], bool]) -> None:
        for name, probe in tuple(self._probes.items()):
            if self._probes.get(name) is probe and is_meant(probe):  # removals can overlap
                del self._probes[name]
                if not any(each.node_listens for each in self._probes.values()):
                    self._echo.close()
                await self._remove_pod(probe)

    async def _remove_pod(self, probe: _ProbeRecord) -> None:
        """Remove a test pod. If it is still being created, :meth:`_open` removes it afterwards."""
        if probe.pod is None:
            return
        try:
            await self._lifecycle.delete(probe.reference)
        finally:
            probe.pod.close()


async def _try_protocol(client: Host | ProbePod, request: Attempt) -> Outcome:
    server, is_tcp = (request.address, request.port), request.protocol is ProbeProtocol.TCP
    if request.dns_name:
        try:
            return await try_lookup(client, server, request.dns_name, is_tcp=is_tcp, seconds=request.seconds)
        except ValueError as error:
            raise BadField(
                "dns_name", request.dns_name, "must be a name whose first label is an address in hex"
            ) from error
    match request.protocol:
        case ProbeProtocol.TCP if request.http_path:
            return await try_http(client, server, request.http_path, seconds=request.seconds)
        case ProbeProtocol.TCP if request.any_reply:
            return await try_tcp_request(client, request.address, request.port, seconds=request.seconds)
        case ProbeProtocol.TCP:
            return await try_tcp(client, request.address, request.port, seconds=request.seconds, size=TCP_BYTES)
        case ProbeProtocol.UDP:
            return await try_udp(client, request.address, request.port, seconds=request.seconds)
        case ProbeProtocol.ICMP:
            return await try_icmp(client, request.address, seconds=request.seconds)


def _now() -> float:
    return asyncio.get_running_loop().time()


def open_connectivity_pods(core: Core, group: Group) -> None:
    """Open the feature."""
    group.add(ProbeSubsystem(core.kernel, core.endpoints, echo_port=core.config.health.port))
