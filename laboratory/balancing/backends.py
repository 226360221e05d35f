"""Test servers that reply with their own name and the client address that they see.

Tests use the reply to check backend selection and SNAT. A request is one line, over TCP or UDP. The
reply is the line ``NAME ADDRESS PORT``, padded to the length of the request.
"""

import asyncio
import socket
from collections.abc import Coroutine
from contextlib import suppress
from threading import Thread
from typing import Any, Final

from cilia.cli.localcluster.machine import Machine
from cilia.kernel.reach.echo import MAX_DATAGRAM_BYTES, UdpEcho
from cilia.kernel.reach.sockets import listen
from laboratory.balancing.clients import reset_on_close
from laboratory.balancing.manifests import TARGET_PORT
from laboratory.wait import PATIENCE_SECONDS

BACKLOG: Final = 1024


class Backends:
    """Servers in pods and hosts. One background thread runs them all, so the caller may block."""

    def __init__(self) -> None:
        self._servers: dict[tuple[str, int], _Server] = {}
        self._loop = asyncio.SelectorEventLoop()
        self._thread = Thread(target=self._loop.run_forever, name="backends", daemon=True)
        self._thread.start()

    def serve(self, machine: Machine, port: int = TARGET_PORT) -> None:
        """Start a server on a machine's port, unless one is running there."""
        self._run(self._serve(machine, port))

    def stop(self, machine: Machine, port: int = TARGET_PORT) -> None:
        """Close a machine's port, and reset its connections."""
        self._run(self._stop((machine.name, port)))

    def heard(self, machine: Machine, port: int = TARGET_PORT) -> int:
        """Return the number of connections plus requests that a server has received."""
        return self._servers[machine.name, port].heard

    def close(self) -> None:
        """Close all servers, and stop the thread."""
        self._run(self._stop(*self._servers))
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _run(self, act: Coroutine[None, None, None]) -> None:
        asyncio.run_coroutine_threadsafe(act, self._loop).result()

    async def _serve(self, machine: Machine, port: int) -> None:
        if (machine.name, port) not in self._servers:
            self._servers[machine.name, port] = _Server(machine, port)

    async def _stop(self, *keys: tuple[str, int]) -> None:
        for key in self._servers.keys() & keys:
            self._servers.pop(key).close()


class _Server:
    """One port of one machine."""

    def __init__(self, machine: Machine, port: int) -> None:
        self._name, self.heard = machine.name, 0
        self._loop = asyncio.get_running_loop()
        self._listening = listen(machine, port)
        self._listening.listen(BACKLOG)
        self._begun = {self._listening: b""}
        """Open TCP sockets, each with the partial request that it has received."""
        self._loop.add_reader(self._listening, self._accept)
        self._udp = UdpEcho(listen(machine, port, socket.SOCK_DGRAM), self._answer)

    def close(self) -> None:
        self._udp.close()
        for opened in list(self._begun):
            reset_on_close(opened)
            self._hang_up(opened)

    def _answer(self, question: bytes, client: tuple[Any, ...]) -> bytes:
        self.heard += 1
        said = f"{self._name} {client[0].removeprefix('::ffff:')} {client[1]}"
        return said.encode().ljust(len(question) - 1) + b"\n"

    def _accept(self) -> None:
        with suppress(BlockingIOError, ConnectionError):
            opened, client = self._listening.accept()
            self.heard += 1
            opened.settimeout(PATIENCE_SECONDS)
            self._begun[opened] = b""
            self._loop.add_reader(opened.fileno(), self._read, opened, client)

    def _read(self, opened: socket.socket, client: tuple[Any, ...]) -> None:
        with suppress(OSError):
            if part := opened.recv(MAX_DATAGRAM_BYTES):
                *questions, self._begun[opened] = (self._begun[opened] + part).split(b"\n")
                for question in questions:
                    opened.sendall(self._answer(question + b"\n", client))
                return
        self._hang_up(opened)

    def _hang_up(self, opened: socket.socket) -> None:
        self._loop.remove_reader(opened.fileno())
        del self._begun[opened]
        opened.close()
