"""Sends light allowed and forbidden traffic between two pods, and records what goes wrong."""

import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Final

from cilia.cli.localcluster.machine import Machine
from cilia.kernel.reach.sockets import listen
from tests.kubernetes.scenarios.traffic import ANSWER_SECONDS, fetch

INTERVAL_SECONDS: Final = 0.25


class Probe:
    """Traffic to one server, from its creation until :meth:`stop`.

    Forbidden packets are datagrams, so that one counts even if its reply would be dropped.

    Args:
        stranger: Pod that must neither reach the server nor be reached by it.
        frontends: Addresses and ports at which the server answers the client's HTTP requests.
    """

    def __init__(self, *, client: Machine, stranger: Machine, server: Machine, frontends: Sequence[tuple[str, int]]):
        self.counts: Counter[str] = Counter()
        self.faults: list[str] = []
        self._client, self._server, self._frontends = client, server, frontends
        self._ended = threading.Event()
        with ExitStack() as stack:
            self._paths = [
                (source, target, stack.enter_context(listen(target, 0, socket.SOCK_DGRAM)))
                for source, target in ((client, server), (stranger, server), (server, stranger))
            ]
            listener = stack.enter_context(listen(server, 0))
            self._near = stack.enter_context(client.open_socket(socket.SOCK_STREAM))
            for each in (listener, self._near):
                each.settimeout(ANSWER_SECONDS)
            self._near.connect((server.ipv4, listener.getsockname()[1]))
            self._far = stack.enter_context(listener.accept()[0])
            self._far.settimeout(ANSWER_SECONDS)
            steps = (self._request, self._echo, self._send_datagrams)
            threads = stack.enter_context(ThreadPoolExecutor(len(steps)))
            self._loops = [threads.submit(self._repeat, step) for step in steps]
            self._stack = stack.pop_all()

    def stop(self) -> None:
        """End the traffic, and close the sockets."""
        self._ended.set()
        with self._stack:
            for loop in self._loops:
                loop.result()
            time.sleep(INTERVAL_SECONDS)  # for the last datagrams
            self._receive_datagrams()

    def _repeat(self, step: Callable[[], None]) -> None:
        step()
        while not self._ended.wait(INTERVAL_SECONDS):
            step()

    def _record(self, fault: str) -> None:
        self.faults.append(f"{time.strftime('%X')} {self._server.name}: {fault}")

    def _request(self) -> None:
        self.counts["requests"] += 1
        address, port = self._frontends[self.counts["requests"] % len(self._frontends)]
        if (answer := fetch(self._client, address, port)) != self._server.name:
            self._record(f"failed request from {self._client.ipv4} to {address}: the answer is {answer}")

    def _echo(self) -> None:
        try:
            for sender, receiver in ((self._near, self._far), (self._far, self._near)):
                sender.sendall(b".")
                receiver.recv(1)
            self.counts["echoes"] += 1
        except OSError as error:
            self._record(f"broken connection from {self._client.ipv4}: {error}")
            self._ended.wait()

    def _send_datagrams(self) -> None:
        for source, target, receiver in self._paths:
            with source.open_socket(socket.SOCK_DGRAM) as sender:  # a new flow, which policy must judge
                sender.sendto(b".", (target.ipv4, receiver.getsockname()[1]))
            self.counts["allowed datagrams" if source is self._client else "forbidden datagrams"] += 1
        self._receive_datagrams()

    def _receive_datagrams(self) -> None:
        for source, target, receiver in self._paths:
            with suppress(BlockingIOError):
                while receiver.recv(1):
                    if source is self._client:
                        self.counts["delivered datagrams"] += 1
                    else:
                        self._record(f"forbidden packet from {source.name} to {target.name}")
