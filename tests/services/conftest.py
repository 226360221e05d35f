"""Fixtures that share a real etcd and NATS, and give each test a separate cluster on them."""

import os
import secrets
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from cilia.bus import BusConfig, connect_bus
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from laboratory.programs.servers import Server, start_etcd, start_nats
from laboratory.programs.services import Harness


@pytest.fixture(scope="session")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Server, Server]]:
    directory = tmp_path_factory.mktemp("servers")
    with start_etcd(directory) as etcd, start_nats(directory) as nats:
        yield etcd, nats


@pytest.fixture
async def stage(servers: tuple[Server, Server], tmp_path: Path) -> AsyncIterator[Harness]:
    """A cluster of this test alone; services are started by the test."""
    cluster = f"t{os.getpid()}{secrets.token_hex(4)}"
    etcd, nats = servers
    for server in servers:
        if not server.running:  # a test that failed left it so
            server.start()
    async with (
        connect_bus(BusConfig(urls=(nats.url,)), cluster=cluster, name="test") as bus,
        connect_kvstore(EtcdConfig(endpoints=(etcd.address,))) as kvstore,
    ):
        yield Harness(cluster, etcd, nats, tmp_path, bus, kvstore)
