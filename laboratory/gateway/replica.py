"""Runs ``cilia-gateway`` without a cluster, and configures it through the agent's feed and link.

A replica has a fixed port and socket, so each needs :func:`own_network`.
"""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Self

import msgspec
from msgspec.structs import astuple

from cilia.contracts.gateway_denials import DenialGroup
from cilia.contracts.gateway_routes import GatewayRoute, Upstream
from cilia.contracts.gateways import GatewayListener, GatewayOptions, GatewayPart
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.tables import PodAddresses, PodKey
from cilia.envoy.gateway_link import DeniedBackends, EntryKey, EntryKind, Requests, Status, Target, backends_key
from cilia.model.http.files import LogSettings
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.concurrency.time_slice import run_sync
from cilia.runtime.net.netns import inside, new_netns
from laboratory.programs.envoy import envoy_path
from services.agent.core.endpoint.store import Pod
from services.agent.features.gateway.denials import DeniedClients
from services.agent.features.gateway.feed import Feed
from services.agent.features.gateway.link import ReplicaLink

Parts = Mapping[str, GatewayOptions | GatewayListener | GatewayRoute | None]


@contextmanager
def own_network() -> Iterator[None]:
    """Move the thread, and the processes that it starts, into a namespace with only loopback."""
    namespace = new_netns()
    try:
        with inside(f"/proc/self/fd/{namespace}"):
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
    finally:
        os.close(namespace)


def local_pod() -> Pod:
    """Return a pod in the thread's network namespace."""
    known = {"id": 1, "namespace": "shop", "name": "replica", "netns": "/proc/thread-self/ns/net", "labels": ()}
    unused = dict.fromkeys(("interface", "host_interface", "mac", "gateway"), "")
    return msgspec.convert({**known, **unused, "ipv4": "127.0.0.1"}, Pod)


class Replica:
    """A replica in the thread's network namespace, for ``async with``.

    Attributes:
        logged: The access log that the replica has sent.
    """

    def __init__(self, directory: Path, *flags: str, log: LogSettings | None = None) -> None:
        program = sys.executable, "-m", "services.gateway"
        self.command = [*program, "--directory", str(directory), "--envoy", str(envoy_path()), *flags]
        self.logged: list[Requests] = []
        self._values: dict[EntryKey, object] = {}
        self._feed = Feed(self._values.get, log or LogSettings())
        self._clients, self._pods = DeniedClients(), dict[PodKey, PodAddresses]()
        self._reported = Broadcast()
        self._tasks: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        self.start()
        self.connect()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.kill()
        await self.disconnect()

    @property
    def envoy_pid(self) -> int:
        """The process ID of Envoy; 0 if it is not running."""
        return int(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text() or 0)

    def start(self) -> None:
        """Start the supervisor."""
        self.process = subprocess.Popen(self.command)

    def kill(self) -> None:
        """Kill the supervisor, which ends Envoy too."""
        self.process.kill()
        self.process.wait()

    def connect(self) -> None:
        """Connect as a new agent."""
        self.link = ReplicaLink(local_pod(), self._feed, on_requests=self.logged.append)
        self.link.changed.subscribe(self._reported.notify)
        self._tasks = [asyncio.create_task(self.link.run())]

    async def disconnect(self) -> None:
        """End the agent's connection."""
        await cancel_all(*self._tasks)

    def set_backends(self, upstream: Upstream, *ports: int) -> None:
        """Give a Service port backends on loopback, with the next change."""
        self._values[backends_key(upstream)] = [Target("127.0.0.1", port) for port in ports]
        self._feed.touch_service(upstream.service)

    def set_secret(self, name: str, items: Mapping[str, bytes] | None) -> None:
        """Set or delete a secret, with the next change."""
        self._values[EntryKind.SECRET, name] = items
        self._feed.touch_secrets()

    def deny(self, groups: Mapping[DeniedBackends, Sequence[str]]) -> None:
        """Replace the addresses that are denied some backends, with the next change."""
        clients, old = self._clients, self._pods
        clients.put_groups(DenialGroup((Identity(at),), *astuple(each)) for at, each in enumerate(groups, 1))
        self._pods = {
            PodKey(Identity(at), NodeName("n"), EndpointId(number)): PodAddresses(address)
            for at, addresses in enumerate(groups.values(), 1)
            for number, address in enumerate(addresses)
        }
        for key in old.keys() | self._pods.keys():
            clients.put_pod(key, self._pods.get(key))

    def send(self, parts: Parts) -> None:
        """Send a change. The first must have the options, whose name is empty."""
        rows = {name: GatewayPart(each) if each else None for name, each in parts.items()}
        run_sync(self._feed.put_parts(rows, self._feed.sequence + 1))
        run_sync(self._feed.advance(time.monotonic(), self._clients.changes))

    async def apply(self, parts: Parts, *, seconds: float = 120.0) -> Status:
        """Send a change, and wait until Envoy serves it. Raises TimeoutError."""
        self.send(parts)
        number = self.link.probe()
        async with asyncio.timeout(seconds):
            await self._reported.wait_until(lambda: self.link.serves(number))
        return self.link.status
