"""Runs clusters with TLS whose mesh replicas move between loopback addresses."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import Any

import msgspec

from cilia.bus import Bus, BusConfig, connect_bus
from cilia.cli.localcluster.credentials import make_credentials
from cilia.contracts.identities import Numbering
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.mesh import Remote
from cilia.contracts.mesh_service import MeshReport, RemoteReport
from cilia.contracts.messages import Empty
from cilia.contracts.servers import Servers
from cilia.contracts.services import BACKENDS, SERVICES
from cilia.contracts.tables import Endpoint, Node
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.store.kvstore import Etcd, EtcdConfig, connect_kvstore
from cilia.store.replica.marks import Marks
from cilia.store.replica.rebuild import begin_recovery
from cilia.table.publisher import TablePublisher
from laboratory.programs.secured import as_client_of_etcd, start_secure_etcd
from laboratory.programs.servers import free_port, start_nats
from laboratory.requests import ask
from laboratory.wait import wait_until
from services.kubernetes.saved.choice import SavedKeys
from services.mesh.__main__ import run
from services.mesh.config import Config
from tests.unit.agent.loops import running
from tests.unit.mesh.home import claims, encode, labels

SERVERS = Servers(epoch="test")


class Cluster:
    """A cluster with the nodes 1 and 2. ``etcd`` and ``bus`` are those of its latest epoch."""

    etcd: Etcd
    bus: Bus

    def __init__(self, stack: AsyncExitStack, directory: Path, number: int) -> None:
        self._stack, self._directory, self._number, self._epochs = stack, directory, number, count()
        self.name, self.keys, self._port = directory.name, Keys(directory.name), free_port()
        self._pki = make_credentials(directory / "pki", self.name, hosts=("127.0.0.1", SERVERS.server_name))
        self._identity = Identity(Numbering(number).numbers.start)
        self._replicas: dict[int, asyncio.Task[None]] = {}

    def gateway(self, node: int) -> str:
        return f"127.{self._number}.0.{node}:{self._port}"

    async def create(self) -> None:
        await self._start_servers()
        keys, number = self.keys, self._number
        rows = {keys.numbering: encode(Numbering(number)), keys.identity(self._identity): labels("shop", "web")}
        for each in (1, 2):
            blocks = (f"10.{number}.{each}.0/24",)
            node = Node(NodeName(f"n{each}"), f"127.{number}.0.{each}", pod_cidrs=blocks, routing="native")
            rows[keys.node(node.name)] = encode(node)
        await self.etcd.put_many(rows.items())
        await self.add_pod(1)

    async def _start_servers(self) -> None:
        stack, directory = self._stack, self._directory / str(next(self._epochs))
        directory.mkdir()
        server = stack.enter_context(start_secure_etcd(directory, self._pki))
        urls = (stack.enter_context(start_nats(directory)).url,)
        self._file = directory / "servers.json"
        self._file.write_bytes(encode(msgspec.structs.replace(SERVERS, nats=urls, etcd=(server.address,))))
        self._nats = BusConfig(servers_file=self._file)
        admin = as_client_of_etcd(server, self._pki, "keeper")
        self.etcd = await stack.enter_async_context(connect_kvstore(admin, timeout_seconds=60))
        self.bus = await stack.enter_async_context(connect_bus(self._nats, cluster=self.name, name="test"))

    async def rebuild(self) -> int:
        """Start new servers with the saved state, and return their history. The old ones stay."""
        records, _ = await self.etcd.range("cilia/")
        await self._start_servers()
        await self.etcd.put_many(SavedKeys(self.name).select((each.key, each.value) for each in records).items())
        return await begin_recovery(self.etcd, self.keys, after_history=0, has_saved_state=True)

    async def publish_services(self, history: int) -> None:
        """Publish the loadbalancer's tables, empty, at etcd's current revision."""
        self.etcd.begin_history(history)
        _, revision = await self.etcd.range(self.keys.histories)
        for table in (TablePublisher(self.bus, SERVICES), TablePublisher(self.bus, BACKENDS)):
            table.reset({}, revision, history + 1)
            table.lead()
            await self._stack.enter_async_context(running(*table.loops().values()))

    def start(self, node: int, **settings: Any) -> None:
        """Start a replica, which stays with the current servers."""
        etcd = EtcdConfig(servers_file=self._file, tls=self._pki.path / "mesh")
        settings |= {"pulse_seconds": 0.2, "restore_seconds": 0.01, "listen": self.gateway(node)}
        config = Config(cluster=self.name, replica=f"n{node}", nats=self._nats, etcd=etcd, **settings)
        self._replicas[node] = asyncio.create_task(run(config))
        self._stack.push_async_callback(self.stop, node)

    async def stop(self, node: int) -> None:
        await cancel_all(self._replicas[node])

    async def connect(self, other: "Cluster") -> None:
        """Store a connection directly, because ``connect`` refuses loopback networks."""
        remote = Remote(claims(other.name, other._number, nodes=f"127.{other._number}.0.0/16"), (other.gateway(1),))
        with other._pki.issue_to_peer(self.name, datetime.now(UTC)) as credentials:
            await self.etcd.put(self.keys.secrets + other.name, encode(credentials))
        await self.etcd.put(self.keys.remotes + other.name, encode(remote))

    async def add_pod(self, number: int, etcd: Etcd | None = None) -> None:
        row = Endpoint(NodeName("n1"), EndpointId(number), self._identity, f"10.{self._number}.1.{number + 10}")
        await (etcd or self.etcd).put(f"{self.keys.endpoints}n1/{number}", encode(row))

    async def remote_pods(self) -> dict[int, int]:
        """Return the revision that created each imported pod, by the pod's number."""
        records, _ = await self.etcd.range(self.keys.remote_endpoints)
        return {int(each.key.rpartition("/")[2]): each.create_revision for each in records}

    async def imports(self, *pods: int) -> None:
        async def has_pods() -> bool:
            return (await self.remote_pods()).keys() == set(pods)

        await wait_until(has_pods)

    async def marks(self) -> Marks:
        return Marks(self.keys, (await self.etcd.range(self.keys.histories))[0])

    async def report(self) -> MeshReport:
        return await ask(self.bus, "mesh", "survey", Empty(), MeshReport)

    async def reports(self, condition: Callable[[RemoteReport], bool]) -> None:
        async def is_met() -> bool:
            await asyncio.sleep(0.1)
            return any(map(condition, (await self.report()).remotes))

        await wait_until(is_met)
