"""Tests that listing and watching through the mesh gateway behaves like direct access to etcd."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from cilia.bus import BusConfig
from cilia.runtime.errors import BadConfig
from cilia.store.kvstore import Compacted, EtcdConfig, connect_kvstore
from cilia.store.kvstore.watch import Batch
from services.mesh.config import Config
from services.mesh.gateway.subsystem import advertised_endpoints, run_gateway
from tests.unit.mesh.gateway.conftest import EXPORT, SECRET, East


async def next_keys(batches: AsyncIterator[Batch]) -> list[str]:
    async with asyncio.timeout(60):
        while not (events := (await anext(batches)).events):
            pass
    return [event.record.key for event in events]


async def test_mesh_gateway_list_and_watch_survive_etcd_restart(east: East, west: EtcdConfig) -> None:
    async with connect_kvstore(west) as peer:
        assert (await peer.status())[1] == (await east.keeper.status())[1]  # the cluster ID
        listed = await peer.range(EXPORT, page=1)
        assert listed == await east.keeper.range(EXPORT)
        async with aclosing(peer.watch(EXPORT, listed[1] + 1)) as batches:
            assert await anext(batches) == Batch(listed[1], ())  # the answer to a question
            await east.keeper.put_many([(EXPORT + "c", b""), (SECRET, b"new")])
            assert await next_keys(batches) == [EXPORT + "c"]
            await east.etcd.restart()
            await east.keeper.status()
            await east.keeper.delete(EXPORT + "a")
            assert await next_keys(batches) == [EXPORT + "a"]


async def test_mesh_gateway_reports_etcd_compaction_to_remote_cluster(east: East, west: EtcdConfig) -> None:
    revision = await east.keeper.put(EXPORT + "c", b"")
    await east.keeper.compact(revision)
    async with connect_kvstore(west) as peer:
        with pytest.raises(Compacted):
            await peer.range(EXPORT, revision=revision - 1)
        with pytest.raises(Compacted):
            await next_keys(peer.watch(EXPORT, revision - 1))


async def test_mesh_credentials_issued_during_ca_rotation_stay_valid_after_it(
    east: East, west: EtcdConfig, tmp_path: Path
) -> None:
    async def reads(config: EtcdConfig) -> bool:
        async with connect_kvstore(config) as peer:  # a new handshake
            return await peer.get(EXPORT + "a") is not None

    east.pki.prepare_authority(datetime.now(UTC))
    await east.etcd.restart()
    assert await reads(west)
    renewed = east.connect("west", tmp_path / "renewed")
    assert await reads(renewed)
    for step in (east.pki.switch_authority, east.pki.retire_authority):
        step(datetime.now(UTC))
        assert await reads(renewed)


def test_default_mesh_address_is_nats_host_with_tls_and_etcd_address_without() -> None:
    bus, etcd = BusConfig(urls=("nats://a:4222", "nats://a:4223", "nats://[fd00::1]:4222")), EtcdConfig(tls=Path("tls"))
    assert advertised_endpoints(Config(nats=bus, etcd=etcd)) == ("a:2378", "[fd00::1]:2378")
    assert advertised_endpoints(Config(nats=bus, etcd=etcd, advertise=("b:1",))) == ("b:1",)
    assert advertised_endpoints(Config(nats=bus)) == ("127.0.0.1:2379",)


@pytest.mark.parametrize("address", ["192.0.2.1:2378", "nowhere"])
async def test_invalid_mesh_gateway_listen_address_is_named_in_error(address: str) -> None:
    ready = asyncio.Event()
    ready.set()
    with pytest.raises(BadConfig, match=f"'listen' = '{address}'"):
        await run_gateway(Config(listen=address, etcd=EtcdConfig(tls=Path("tls"))), bool, ready)
