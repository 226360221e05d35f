"""Finds the current gateways of a remote cluster (docs/internals/mesh.md)."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Final

import msgspec

from cilia.contracts.keys import ExportKeys
from cilia.contracts.mesh import Remote, endpoints_at
from cilia.runtime.errors import Failure
from cilia.store.kvstore import Etcd
from services.mesh.imports.dial import Dial, Dialler
from services.mesh.imports.remote_gateways import RemoteGateways, read_gateways

PROBE_SECONDS: Final = 1.0
FAILURES_BEFORE_SEARCH: Final = 2
NODES_PER_ATTEMPT: Final = 128


class ReplacedGateway(Failure):
    """A gateway serves an etcd that its cluster has replaced."""

    def __init__(self) -> None:
        super().__init__("its gateway serves an etcd that was replaced; if this persists, run 'cilia mesh connect'")


@dataclass(slots=True, kw_only=True)
class Locator:
    """Connects to one remote cluster, wherever its gateways are.

    Attributes:
        dial: Returns the function that connects to a dialler's endpoints.
        nodes: Returns the addresses of the cluster's accepted nodes.
        searches: Limits the searches of all remote clusters, and thereby the open sockets.
    """

    dialler: Dialler
    dial: Callable[[Dialler], Dial]
    gateways: RemoteGateways
    nodes: Callable[[], Iterable[str]]
    searches: asyncio.Semaphore
    _generation: int = 0
    """Generation of the export that is being read."""
    _failures: int = 0
    _unsearched: list[str] = field(default_factory=list)

    @asynccontextmanager
    async def connect(self, attempt: int) -> AsyncIterator[Etcd]:
        """Connect, learn the remote cluster's gateways, and announce the local ones.

        Raises:
            ReplacedGateway, Unavailable: The caller should make another attempt.
        """
        remote = self.dialler.remote
        keys = ExportKeys(remote.membership.name)
        moved = msgspec.structs.replace(remote, endpoints=await self._find_endpoints(remote))
        self._failures, self._generation = self._failures + 1, 0
        async with self.dial(replace(self.dialler, remote=moved))(attempt) as etcd:
            if record := await etcd.get(keys.gateways):
                await self.receive(record.value)
            if (local := self.gateways.local).generation:
                await etcd.get(keys.announcement + msgspec.json.encode(local).decode())
            self._failures = 0
            yield etcd

    async def receive(self, value: bytes) -> None:
        """Check and store the record ``gateways`` of the export that is being read.

        Raises:
            ReplacedGateway: The cluster has announced a later generation.
        """
        self._generation = read_gateways(value).generation
        await self.gateways.learn(self.dialler.remote.membership.name, value)
        self.check_generation()

    def check_generation(self) -> None:
        """Raise ReplacedGateway if the export that is being read is of an earlier generation."""
        if 0 < self._generation < self.gateways.of(self.dialler.remote.membership.name).generation:
            raise ReplacedGateway

    async def _find_endpoints(self, remote: Remote) -> tuple[str, ...]:
        """Return the endpoints that accept connections, or all known ones if none does in time."""
        announced = endpoints_at(self.gateways.of(remote.membership.name).addresses, remote.endpoints[0])
        if not announced:
            return remote.endpoints
        known = tuple(dict.fromkeys((*announced, *remote.endpoints)))
        found: tuple[str, ...] = ()
        if self._failures >= FAILURES_BEFORE_SEARCH:
            nodes = self._unsearched or list(self.nodes())
            batch, self._unsearched = nodes[:NODES_PER_ATTEMPT], nodes[NODES_PER_ATTEMPT:]
            async with self.searches:
                found = await _listening(set(endpoints_at(batch, remote.endpoints[0])).difference(known))
        return (*found, *await _listening(known)) or known


async def _listening(endpoints: Iterable[str]) -> tuple[str, ...]:
    return tuple(filter(None, await asyncio.gather(*map(_probe, endpoints))))


async def _probe(endpoint: str) -> str:
    """Return an endpoint if it accepts a TCP connection, and otherwise an empty string."""
    host, _, port = endpoint.rpartition(":")
    connect = asyncio.get_running_loop().create_connection
    try:
        async with asyncio.timeout(PROBE_SECONDS):
            transport, _protocol = await connect(asyncio.Protocol, host.strip("[]"), int(port))
    except (OSError, UnicodeError):
        return ""
    transport.close()
    return endpoint
