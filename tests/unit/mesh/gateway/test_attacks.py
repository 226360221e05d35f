"""Tests that a remote cluster cannot misuse its credentials at the mesh gateway, etcd or NATS."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import grpc
import pytest
from msgspec.structs import replace

from cilia.bus import BusConfig, connect_bus
from cilia.contracts.principals import MESH_HOST, read_principal
from cilia.flows.hubble.connections import MAX_PER_CLIENT
from cilia.runtime.errors import Failure, Unavailable
from cilia.runtime.net.tls import Credentials
from cilia.runtime.pki.authority import LIFETIME
from cilia.store.kvstore import EtcdConfig, NotAuthorised, connect_kvstore
from cilia.store.kvstore.client import MAX_PAGE
from cilia.store.kvstore.operations import prefix_end
from cilia.store.kvstore.schema import message
from laboratory.programs.secured import start_secure_nats
from services.mesh.gateway.peers import PeerAuthorizer
from services.mesh.gateway.requests import Denied, confine_range
from services.mesh.gateway.subsystem import MAX_CALLS
from tests.unit.mesh.gateway.conftest import EXPORT, KEYS, SECRET, East
from tests.unit.mesh.gateway.test_following import next_keys

ROOT, CODE = EXPORT.encode(), grpc.StatusCode
PUT = message("PutRequest")(key=ROOT + b"a", value=b"forged")
NESTED = message("RequestOp")(request_txn=message("TxnRequest")(success=[message("RequestOp")(request_put=PUT)]))
CALLS = {
    "KV/Put": PUT.SerializeToString(),
    "KV/Txn": message("TxnRequest")(success=[NESTED]).SerializeToString(),
    "KV/DeleteRange": message("DeleteRangeRequest")(key=ROOT + b"a").SerializeToString(),
    "KV/Compact": message("CompactionRequest")(revision=2).SerializeToString(),
    "Maintenance/Alarm": bytes((8, 1, 16, 1, 24, 1)),  # activate NOSPACE
    **{f"Lease/Lease{verb}": b"" for verb in ("Grant", "Revoke", "KeepAlive", "TimeToLive", "Leases")},
    **{f"Maintenance/{verb}": b"" for verb in ("Snapshot", "Defragment", "Hash", "HashKV", "MoveLeader")},
    **{f"Auth/{verb}": b"" for verb in ("AuthDisable", "Authenticate", "UserList", "UserAdd", "RoleGrantPermission")},
    **{f"Cluster/Member{verb}": b"" for verb in ("List", "Add", "Remove")},
}
OUTSIDE = [
    (SECRET.encode(), b""),
    (KEYS.root.encode(), prefix_end(KEYS.root)),
    (b"\0", b"\0"),
    (ROOT, b"\0"),
    (ROOT, b"\xff"),
    (ROOT, prefix_end(EXPORT) + b"\0"),
    (ROOT[:-1], prefix_end(EXPORT)),
]


@asynccontextmanager
async def raw_channel(config: EtcdConfig) -> AsyncIterator[Any]:
    assert config.tls is not None
    pair = Credentials(config.tls).pair()
    credentials = grpc.ssl_channel_credentials(pair.authorities, pair.key, pair.certificate)
    options = (("grpc.ssl_target_name_override", MESH_HOST),)
    async with grpc.aio.secure_channel(config.endpoints[0], credentials, options=options) as channel:
        yield channel


async def outcome(channel: Any, method: str, request: bytes) -> grpc.StatusCode:
    """Return how a call ends. It is sent whole: a write after an early refusal would hide that."""
    return await channel.unary_unary(f"/etcdserverpb.{method}")(request, timeout=30, wait_for_ready=True).code()


def watch_of(key: bytes, end: bytes) -> bytes:
    create = message("WatchCreateRequest")(key=key, range_end=end, start_revision=1)
    return bytes(message("WatchRequest")(create_request=create).SerializeToString())


async def test_mesh_gateway_denies_etcd_writes_and_other_calls_from_remote_cluster(
    east: East, west: EtcdConfig
) -> None:
    """Among them all that etcd 3.4 grants any user: nested transactions, alarms, compaction."""
    before = await east.keeper.range("cilia/")
    async with raw_channel(west) as channel:
        assert {await outcome(channel, *call) for call in CALLS.items()} == {CODE.UNIMPLEMENTED}
    assert await east.keeper.range("cilia/") == before
    await east.keeper.put(EXPORT + "c", b"")


async def test_mesh_gateway_lets_remote_cluster_read_and_watch_only_exported_keys(west: EtcdConfig) -> None:
    async with raw_channel(west) as channel:
        for key, end in OUTSIDE:
            read = message("RangeRequest")(key=key, range_end=end).SerializeToString()
            assert await outcome(channel, "KV/Range", read) == CODE.PERMISSION_DENIED
            assert await outcome(channel, "Watch/Watch", watch_of(key, end)) == CODE.PERMISSION_DENIED
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch")(timeout=30)
        await watch.write(watch_of(ROOT, b""))
        assert message("WatchResponse").FromString(await watch.read()).created
        await watch.write(watch_of(*OUTSIDE[0]))
        assert await watch.code() == CODE.PERMISSION_DENIED


async def test_mesh_gateway_rejects_malformed_requests(west: EtcdConfig) -> None:
    async with raw_channel(west) as channel:
        assert await outcome(channel, "KV/Range", b"\xff\xff") == CODE.INVALID_ARGUMENT
        assert await outcome(channel, "KV/Range", bytes(1 << 20)) == CODE.RESOURCE_EXHAUSTED
        future = message("RangeRequest")(key=ROOT, revision=1 << 40).SerializeToString()
        assert await outcome(channel, "KV/Range", future) == CODE.OUT_OF_RANGE


@pytest.mark.parametrize("limit", [0, -1, MAX_PAGE + 1])
def test_mesh_gateway_sanitizes_etcd_range_requests(limit: int) -> None:
    sort_order = bytes((5 << 3, 1))
    asked = message("RangeRequest").FromString(
        message("RangeRequest")(key=ROOT, limit=limit).SerializeToString() + sort_order
    )
    assert confine_range(asked, EXPORT) == message("RangeRequest")(key=ROOT, limit=MAX_PAGE)


async def test_etcd_and_nats_reject_remote_cluster_certificate(east: East, west: EtcdConfig, tmp_path: Path) -> None:
    with pytest.raises(Unavailable):
        async with connect_kvstore(EtcdConfig(endpoints=(east.etcd.address,), tls=west.tls, timeout_seconds=0.5)):
            pass
    with start_secure_nats(tmp_path, east.pki) as nats:
        admin = BusConfig(urls=(nats.url,), tls=east.pki.path / "admin.west", connect_seconds=30)
        async with connect_bus(admin, cluster="east", name="admin.west"):
            pass
        with pytest.raises(Failure):
            async with connect_bus(replace(admin, tls=west.tls, connect_seconds=0.5), cluster="east", name="peer.west"):
                pass


@pytest.mark.usefixtures("west")
async def test_mesh_gateway_accepts_only_remote_cluster_certificates(east: East) -> None:
    for name in ("agent.west", "admin.west", "keeper"):
        with pytest.raises(NotAuthorised, match="a peer certificate is required"):
            async with connect_kvstore(east.client(east.pki.path / name)):
                pass


def test_mesh_gateway_denies_missing_or_expired_certificate() -> None:
    subject = ((("commonName", "peer.west"),),)
    shown = {"subject": subject, "serialNumber": "0A", "notAfter": f"{datetime.now(UTC) + LIFETIME:%b %d %X %Y} GMT"}
    peers = PeerAuthorizer("west".__eq__, ())
    assert peers.admit(shown) == "west"
    for refused in (None, {**shown, "notAfter": "Jan  5 09:34:43 2018 GMT"}):
        with pytest.raises(Denied):
            peers.admit(refused)


@pytest.mark.parametrize("reason", ["is revoked", "is not connected to west"])
async def test_mesh_gateway_closes_etcd_watch_when_remote_cluster_loses_access(
    east: East, west: EtcdConfig, reason: str
) -> None:
    """etcd's would go on until it is restarted."""
    async with connect_kvstore(west) as peer:
        first = await east.keeper.put(EXPORT + "c", b"")
        async with aclosing(peer.watch(EXPORT, first)) as batches:
            assert await next_keys(batches) == [EXPORT + "c"]
            if "revoked" in reason:
                east.pki.revoke([read_principal("peer.west")], datetime.now(UTC))
            else:
                east.remotes.clear()
            await east.keeper.put(EXPORT + "d", b"")
            with pytest.raises(NotAuthorised, match=reason):
                await next_keys(batches)
        with pytest.raises(NotAuthorised, match=reason):
            await peer.get(EXPORT + "a")


async def test_one_remote_cluster_cannot_exhaust_mesh_gateway_calls_or_connections(
    east: East, west: EtcdConfig, tmp_path: Path
) -> None:
    assert west.tls is not None
    host, port = east.address.split(":")
    async with AsyncExitStack() as stack:
        north = await stack.enter_async_context(connect_kvstore(east.connect("north", tmp_path / "north")))
        readers = []
        for _ in range(MAX_PER_CLIENT + 1):
            tls = Credentials(west.tls).context()
            reader, writer = await asyncio.open_connection(host, port, ssl=tls, server_hostname=MESH_HOST)
            stack.callback(writer.close)
            await reader.read(1)
            readers.append(reader)
        async with asyncio.timeout(30):
            await asyncio.gather(readers[0].read(), return_exceptions=True)  # to its end
        channel = await stack.enter_async_context(raw_channel(west))
        for _ in range(MAX_CALLS):
            stack.callback((watch := channel.stream_stream("/etcdserverpb.Watch/Watch")()).cancel)
            await watch.write(watch_of(ROOT, b""))
            await watch.read()
        assert await outcome(channel, "Maintenance/Status", b"") == CODE.UNAVAILABLE
        assert await north.get(EXPORT + "a") is not None
