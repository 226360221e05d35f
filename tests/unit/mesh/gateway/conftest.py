"""Fixtures for a mesh gateway in front of a real etcd, and the remote cluster west's
credentials.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import pytest

from cilia.cli.localcluster.credentials import make_credentials
from cilia.contracts.keys import Keys
from cilia.contracts.principals import MESH_HOST
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY
from cilia.runtime.pki.directory import PkiDirectory
from cilia.store.kvstore import Etcd, EtcdConfig, connect_kvstore
from cilia.store.kvstore.users import enforce_permissions
from laboratory.programs.secured import as_client_of_etcd, start_secure_etcd
from laboratory.programs.servers import Server, free_port
from services.mesh.config import Config
from services.mesh.gateway.subsystem import run_gateway

KEYS = Keys("east")
EXPORT = KEYS.export.root
SECRET = KEYS.secrets + "north"


@dataclass
class East:
    """The cluster that is read; ``keeper`` may do everything in its etcd."""

    pki: PkiDirectory
    etcd: Server
    keeper: Etcd
    address: str
    remotes: set[str]

    def client(self, credentials: Path, timeout_seconds: float = 30.0) -> EtcdConfig:
        """Return the settings by which somebody calls the gateway."""
        return EtcdConfig(
            endpoints=(self.address,), tls=credentials, server_name=MESH_HOST, timeout_seconds=timeout_seconds
        )

    def connect(self, name: str, place: Path, now: datetime | None = None) -> EtcdConfig:
        """Connect a remote cluster, which keeps its credentials at a place."""
        place.mkdir(exist_ok=True)
        with self.pki.issue_to_peer(name, now or datetime.now(UTC)) as given:
            for file, text in ((CA_FILE, given.authorities), (CERTIFICATE, given.certificate), (KEY, given.key)):
                (place / file).write_text(text)
        self.remotes.add(name)
        return self.client(place)


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[PkiDirectory, Server]]:
    directory = tmp_path_factory.mktemp("east")
    pki = make_credentials(directory / "pki", "east", "agent.west", "admin.west")
    with start_secure_etcd(directory, pki) as server:
        asyncio.run(enforce_permissions(as_client_of_etcd(server, pki, "keeper"), "east"))
        yield pki, server


@pytest.fixture
async def east(servers: tuple[PkiDirectory, Server], monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[East]:
    monkeypatch.setattr("cilia.runtime.pki.revoked.RELOAD_SECONDS", 0.0)
    (pki, server), address, remotes, ready = servers, f"127.0.0.1:{free_port()}", set[str](), asyncio.Event()
    ready.set()
    config = Config(cluster="east", listen=address, etcd=as_client_of_etcd(server, pki, "mesh"))
    serving = asyncio.create_task(run_gateway(config, remotes.__contains__, ready))
    async with connect_kvstore(as_client_of_etcd(server, pki, "keeper"), timeout_seconds=30) as keeper:
        await keeper.delete_prefix("cilia/")
        await keeper.put_many([(EXPORT + "a", b"1"), (EXPORT + "b", b"2"), (SECRET, b"key")])
        yield East(pki, server, keeper, address, remotes)
    await cancel_all(serving)


@pytest.fixture
def west(east: East, tmp_path: Path) -> EtcdConfig:
    return east.connect("west", tmp_path / "west")
