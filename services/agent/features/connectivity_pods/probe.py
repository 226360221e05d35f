"""Test pod for connectivity checks: a network namespace with echo servers, held by the agent."""

import asyncio
import logging
import os
import socket
from pathlib import Path
from typing import Final

from cilia.contracts.probes import DNS_PORT, HTTP_PORT, TCP_PORTS, UDP_PORTS
from cilia.kernel.reach.applications import answer_query, answer_request, answer_tcp_query, serve_tcp
from cilia.kernel.reach.echo import UdpEcho, echo_tcp
from cilia.kernel.reach.sockets import Host, listen, open_socket

log = logging.getLogger(__name__)

NODE_CONNECTION_SECONDS: Final = 10.0
"""Lifetime of a connection to the node's echo server, which other machines can reach too."""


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
