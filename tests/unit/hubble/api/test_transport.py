"""Tests connections to Hubble's API: authentication, hostile requests and cleanup after
disconnects.
"""

import asyncio
import gc
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import grpc
import pytest
from h2.connection import H2Connection
from h2.events import ConnectionTerminated, DataReceived, PingAckReceived

from cilia.cli.localcluster.credentials import make_credentials
from cilia.contracts.principals import read_principal
from cilia.flows.hubble.transport import Services
from cilia.flows.relay.live import Backlog, in_background
from cilia.runtime.diagnostics.metrics import Metrics
from laboratory.hubble_client import HubbleClient, open_client
from laboratory.wait import wait_until
from services.hubble.api import ApiConfig, api_loops
from tests.unit.flows.relay.nodes import Nodes

FOLLOW = b"\x18\x01"
HEADERS = {":method": "POST", ":scheme": "http", ":authority": "hubble", ":path": "/observer.Observer/GetFlows"}


@asynccontextmanager
async def listening(api: Services, **settings: Any) -> AsyncIterator[ApiConfig]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        config = ApiConfig(listen=f"127.0.0.1:{free.getsockname()[1]}", **settings)

    async def serve() -> None:
        await api_loops(config, api, Metrics())["api"]()

    def listens() -> bool:
        with socket.socket() as knock:
            return not knock.connect_ex(config.address)

    async with in_background(serve()):
        await wait_until(listens)
        yield config


def follow_by_hand(count: int, timeout: str = "1H") -> H2Connection:
    connection = H2Connection()
    connection.initiate_connection()
    headers = HEADERS | {"te": "trailers", "content-type": "application/grpc", "grpc-timeout": timeout}
    for stream in range(1, 2 * count, 2):
        connection.send_headers(stream, [*headers.items()])
        connection.send_data(stream, len(FOLLOW).to_bytes(5) + FOLLOW, end_stream=True)
    return connection


def live_backlogs():
    """Count the Backlog objects that were created since the heap was frozen."""
    gc.collect()
    return sum(type(each) is Backlog for each in gc.get_objects())


async def test_aborting_2000_hubble_streams_leaks_no_tasks_or_subscriptions(nodes: Nodes, api: Services) -> None:
    gc.collect()
    gc.freeze()  # or each collection below scans all that earlier tests have cached
    async with listening(api) as config:
        tasks, listeners = len(asyncio.all_tasks()), len(nodes.broker.subscriptions)
        for way in ("cancelled", "killed", "deadline", "unread") * 5:
            _, writer = await asyncio.open_connection(*config.address)
            connection, announced = follow_by_hand(100, "200m" if way == "deadline" else "1H"), len(nodes.broker.sent)
            writer.write(connection.data_to_send())
            await wait_until(lambda: len(nodes.broker.sent) > announced)  # noqa: B023
            if way == "unread":
                sent = nodes.relay.counters.flows  # about 100 flows fill the window, and each stream takes one more
                await wait_until(lambda: nodes[0].see(time_ns=1) and nodes.relay.counters.flows > sent + 150)  # noqa: B023
            if way == "cancelled":
                for stream in range(1, 200, 2):
                    connection.reset_stream(stream)
                writer.write(connection.data_to_send())
            elif way != "deadline":
                writer.transport.abort()
            await wait_until(lambda: not nodes.relay.queries)
            writer.close()
        await wait_until(lambda: len(asyncio.all_tasks()) <= tasks and len(nodes.broker.subscriptions) == listeners)
        await wait_until(lambda: live_backlogs() == 0)


async def test_idle_hubble_grpc_stream_closes_on_keepalive_timeout(nodes: Nodes, api: Services) -> None:
    async with listening(api, keepalive_seconds=1) as config:
        reader, writer = await asyncio.open_connection(*config.address)
        connection, events = follow_by_hand(1), list[type]()
        while events.count(PingAckReceived) < 180:  # half an hour's, at Go's shortest pause
            connection.ping(bytes(8))
            writer.write(connection.data_to_send())
            events += map(type, connection.receive_data(await reader.read(65536)))
            assert not reader.at_eof()
            await asyncio.sleep(0.012)
        assert (nodes.relay.queries, DataReceived in events, ConnectionTerminated in events) == (1, True, False)
        await wait_until(lambda: not nodes.relay.queries)
        writer.close()


@pytest.mark.parametrize(
    ("request_", "said"),
    [
        (bytes(40_000), "the request has 40000 bytes"),
        (b"\xff", "INVALID_ARGUMENT"),
        (b"\x32\x03\x90\x03\x01", "does not support protobuf field number 50"),
    ],
    ids=["large", "garbage", "filter of the future"],
)
async def test_hubble_api_rejects_malicious_request(client: HubbleClient, request_: bytes, said: str) -> None:
    with pytest.raises(grpc.aio.AioRpcError, match=said):
        await client.raw("GetFlows", request_).read()
    assert await client.flows() == []


async def test_hubble_api_calls_over_concurrency_limit_get_resource_exhausted(
    client: HubbleClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cilia.flows.hubble.transport.MAX_CALLS", 1)
    async with client.following():
        with pytest.raises(grpc.aio.AioRpcError, match="RESOURCE_EXHAUSTED"):
            await client.flows()


async def test_hubble_api_accepts_only_unrevoked_user_certificates_of_cluster(
    nodes: Nodes, api: Services, tmp_path: Path
) -> None:
    pki = make_credentials(tmp_path / "ours", "east", "observer.ann", "agent.node1")
    foreign = make_credentials(tmp_path / "theirs", "east", "observer.ann").path / "observer.ann"
    ann = pki.path / "observer.ann"
    (foreign / "ca.crt").write_bytes((ann / "ca.crt").read_bytes())
    async with listening(api, tls=pki.path / "hubble") as config:
        for tls, anonymous, said in (
            (None, False, "UNAVAILABLE"),
            (foreign, False, "UNAVAILABLE"),
            (ann, True, "a client certificate is required"),
            (pki.path / "agent.node1", False, "neither an admin nor an observer"),
        ):
            with pytest.raises(grpc.aio.AioRpcError, match=said):
                await open_client(config.listen, tls, anonymous=anonymous).__aenter__()
        async with open_client(config.listen, ann) as client, client.following() as coming:
            pki.revoke([read_principal("observer.ann")], datetime.now(UTC))
            await asyncio.sleep(1)
            nodes[0].see()
            with pytest.raises(grpc.aio.AioRpcError, match="ann is revoked"):
                await anext(coming)


async def test_hubble_api_with_server_only_tls_accepts_any_client(api: Services, tmp_path: Path) -> None:
    old, new = (make_credentials(tmp_path / name, "east").path / "hubble" for name in ("old", "new"))
    (link := tmp_path / "link").symlink_to(old)
    async with listening(api, tls=link, anonymous=True) as config:
        for trusted, anonymous in ((old, True), (new, False)):
            link.unlink()
            link.symlink_to(trusted)
            async with open_client(config.listen, trusted, anonymous=anonymous) as client:
                assert await client.ask("Check") == [{"status": "SERVING"}]


@pytest.mark.parametrize("listen", ["0.0.0.0:4245", "[::]:4245", "4245", "127.0.0.1:99999"])
def test_unauthenticated_non_loopback_hubble_listener_is_rejected(listen: str) -> None:
    with pytest.raises(ValueError, match=r"listen (must be address:port|.* would expose all flows)"):
        ApiConfig(listen=listen)
