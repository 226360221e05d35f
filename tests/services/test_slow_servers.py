"""Clients connect to servers whose every TLS handshake takes longer than the first timeout."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

from cilia.bus import BusConfig, connect_bus
from cilia.cli.localcluster.credentials import make_credentials
from cilia.cli.localcluster.forwarder import _forward_connection
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from laboratory.programs.secured import start_secure_etcd, start_secure_nats


@asynccontextmanager
async def delayed(port: int, seconds: float) -> AsyncIterator[str]:
    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await asyncio.sleep(seconds)
            await _forward_connection("127.0.0.1", port, reader, writer)

    async with await asyncio.start_server(forward, "127.0.0.1", 0) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def test_etcd_client_outlasts_slow_handshakes(tmp_path: Path) -> None:
    pki = make_credentials(tmp_path / "pki", "local")
    with start_secure_etcd(tmp_path, pki) as server:
        async with delayed(server.port, 1.5) as address:
            config = EtcdConfig(endpoints=(address,), tls=pki.path / "keeper")
            async with connect_kvstore(config, timeout_seconds=20) as etcd:
                assert not (await etcd.range("absent"))[0]


async def test_nats_client_outlasts_slow_handshakes(tmp_path: Path) -> None:
    pki = make_credentials(tmp_path / "pki", "local")
    with start_secure_nats(tmp_path, pki) as server:
        async with delayed(server.port, 2.2) as address:
            config = BusConfig(urls=(f"nats://{address}",), tls=pki.path / "policy")
            async with connect_bus(config, cluster="local", name="policy") as bus:
                assert bus.connected
