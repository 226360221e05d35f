"""Tests TLS credentials for NATS, against a real nats-server and an impostor."""

import asyncio
import json
import os
import shutil
import signal
import ssl
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import nkeys
import pytest
from nats.aio.msg import Msg

from cilia.bus import Bus, BusConfig, connect_bus, open_bus
from cilia.bus.rpc.calls import serve
from cilia.cli.localcluster.credentials import make_credentials
from cilia.contracts.ids import Incarnation, NodeName
from cilia.contracts.ipam import Granted, GrowBlocks
from cilia.contracts.messages import ProblemCode
from cilia.contracts.principals import Principal, Role, read_principal
from cilia.contracts.tables import NODES, ONE_SHARD, POOLS
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY
from cilia.runtime.pki.authority import LIFETIME
from cilia.runtime.pki.directory import NATS_CONFIG, PkiDirectory
from laboratory.programs.secured import as_client_of, start_secure_nats
from laboratory.programs.servers import Server, start_nats
from laboratory.wait import wait_until
from tests.unit.bus.test_connection import grow

AGENT = read_principal("agent.node1")


@pytest.fixture
def pki(tmp_path: Path) -> PkiDirectory:
    return make_credentials(tmp_path / "pki", "test", str(AGENT), "agent.node2")


@pytest.fixture
def server(tmp_path: Path, pki: PkiDirectory) -> Iterator[Server]:
    with start_secure_nats(tmp_path, pki) as server:
        yield server


async def answered(bus: Bus, service: Bus) -> bool:
    """Serve a call, and make it."""
    serving = asyncio.create_task(serve(service, "ipam", {"grow": (GrowBlocks, grow)}, concurrency=2))
    try:
        async with asyncio.timeout(30):
            while True:
                try:
                    request = GrowBlocks(NodeName("node1"), Incarnation(7))
                    granted = await bus.request(bus.subjects.request("ipam", "grow"), request, Granted, timeout=1)
                    return granted.cidr == "10.0.0.0/26"
                except Unavailable:  # not subscribed yet
                    await asyncio.sleep(0.02)
    finally:
        serving.cancel()
        await asyncio.gather(serving, return_exceptions=True)


async def test_nats_requests_succeed_between_clients_with_certificates(server: Server, pki: PkiDirectory) -> None:
    async with (
        connect_bus(as_client_of(server, pki, "agent.node1"), cluster="test", name="agent.node1") as agent,
        connect_bus(as_client_of(server, pki, "ipam"), cluster="test", name="ipam.a") as ipam,
    ):
        assert await answered(agent, ipam)
        assert (agent.counters.refusals, ipam.counters.refusals) == (0, 0)


async def test_unauthorized_nats_clients_are_rejected_without_hanging(
    tmp_path: Path, server: Server, pki: PkiDirectory
) -> None:
    strangers = make_credentials(tmp_path / "others", "test", str(AGENT))
    early = datetime.now(UTC) - LIFETIME - timedelta(days=1)
    pki.issue([read_principal("agent.node2")], (), early)
    refused = {
        "of another authority": as_client_of(server, strangers, "agent.node1", 1.0),
        "a server's": as_client_of(server, pki, "nats", 1.0),
        "expired": as_client_of(server, pki, "agent.node2", 1.0),
        "none": BusConfig(urls=(server.url,), connect_seconds=1.0),
        "without a user": as_client_of(server, pki, "keeper", 1.0),
    }
    for shown, config in refused.items():
        async with asyncio.timeout(30):
            with pytest.raises(Unavailable, match="no connection to"):
                async with connect_bus(config, cluster="test", name="agent.node1"):
                    pytest.fail(f"let in with a certificate {shown}")


async def test_nats_client_tls_handshake_presents_newest_certificate(server: Server, pki: PkiDirectory) -> None:
    config = as_client_of(server, pki, "agent.node1")
    async with (
        connect_bus(config, cluster="test", name="agent.node1") as agent,
        connect_bus(as_client_of(server, pki, "ipam"), cluster="test", name="ipam.a") as ipam,
    ):
        pki.issue([AGENT], (), datetime.now(UTC) - LIFETIME)
        pki.issue([Principal(Role.NATS)], (), datetime.now(UTC))
        assert await answered(agent, ipam)  # a connection outlives its certificate
        await server.restart()
        async with asyncio.timeout(60):
            while not ipam.counters.reconnects:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        assert not agent.connected
        pki.issue([AGENT], (), datetime.now(UTC))
        async with asyncio.timeout(60):
            await agent.wait_connected()
            await ipam.wait_connected()
        assert await answered(agent, ipam)


async def test_nats_client_with_expired_certificate_reconnects_after_renewal(
    tmp_path: Path, server: Server, pki: PkiDirectory
) -> None:
    log = tmp_path / "nats-server.log"
    pki.issue([AGENT], (), datetime.now(UTC) - LIFETIME)
    async with open_bus(as_client_of(server, pki, "agent.node1"), cluster="test", name="agent.node1") as agent:
        async with asyncio.timeout(60):
            while log.read_text().count("certificate has expired") < 3:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            pki.issue([AGENT], (), datetime.now(UTC))
            await agent.wait_connected()


async def test_nats_client_sends_no_credentials_to_server_without_tls(server: Server, pki: PkiDirectory) -> None:
    heard: list[bytes] = []

    async def pretend(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b'INFO {"server_id": "x", "version": "2.15.1", "max_payload": 1048576, "tls_required": false}\r\n')
        heard.append(await reader.read(4096))
        writer.close()

    async with connect_bus(as_client_of(server, pki, "agent.node1"), cluster="test", name="agent.node1") as agent:
        server.kill()
        async with await asyncio.start_server(pretend, "127.0.0.1", server.port):
            with pytest.raises(Unavailable):
                async with connect_bus(as_client_of(server, pki, "agent.node1", 1.0), cluster="test", name="new"):
                    pass
            first = len(heard)
            async with asyncio.timeout(60):
                while len(heard) < first + 3:  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
        assert not agent.connected
    assert not [each for each in heard if b"CONNECT" in each or b"node1" in each]


async def test_forbidden_nats_request_fails_without_waiting_for_timeout(server: Server, pki: PkiDirectory) -> None:
    async with connect_bus(as_client_of(server, pki, "agent.node1"), cluster="test", name="agent.node1") as agent:
        request = GrowBlocks(NodeName("node2"), Incarnation(7))
        with pytest.raises(Refused, match=r"do not permit publishing on .*ipam\.grow\.node2") as refused:
            await agent.request(agent.subjects.request("ipam", "grow"), request, Granted, timeout=60)
        assert refused.value.problem.code is ProblemCode.FORBIDDEN
        assert agent.counters.refusals == 1
        assert not agent.refusals.subscriptions


async def test_subscribing_to_replies_of_other_nats_clients_is_denied(server: Server, pki: PkiDirectory) -> None:
    async def hear(_message: object) -> None:
        pytest.fail("heard")

    wanted = (">", "_INBOX.>", "_INBOX.*.*.*", "_INBOX.agent.node2.>", "_INBOX.agent.>")
    async with connect_bus(as_client_of(server, pki, "agent.node1"), cluster="test", name="agent.node1") as agent:
        for subject in wanted:
            await agent.subscribe(subject, hear)
        await agent.flush()
        assert agent.refusals.subscriptions == {subject.lower() for subject in wanted}


async def test_removed_nats_user_reconnects_automatically_once_restored(server: Server, pki: PkiDirectory) -> None:
    config = pki.of(Principal(Role.NATS)) / NATS_CONFIG
    whole = config.read_text()
    without = json.loads(whole)
    users = without["authorization"]["users"]
    without["authorization"]["users"] = [user for user in users if not user["user"].endswith(f"CN={AGENT}")]
    async with (
        connect_bus(as_client_of(server, pki, "agent.node1"), cluster="test", name="agent.node1") as agent,
        connect_bus(as_client_of(server, pki, "ipam"), cluster="test", name="ipam.a") as ipam,
    ):
        config.write_text(json.dumps(without))
        os.kill(server.pid, signal.SIGHUP)
        async with asyncio.timeout(60):
            while agent.connected:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        await ipam.flush()
        assert ipam.counters.disconnects == 0
        config.write_text(whole)
        os.kill(server.pid, signal.SIGHUP)
        async with asyncio.timeout(60):
            await agent.wait_connected()
        assert await answered(agent, ipam)
        assert ipam.counters.disconnects == 0


async def test_nats_client_with_revoked_certificate_is_disconnected_permanently(
    server: Server, pki: PkiDirectory
) -> None:
    copy = shutil.copytree(pki.of(AGENT), pki.path.parent / "stolen")
    stolen = BusConfig(urls=(server.url,), tls=copy, connect_seconds=1)
    pki.rotate(datetime.now(UTC))  # the thief has one of before
    os.kill(server.pid, signal.SIGHUP)
    async with (
        connect_bus(stolen, cluster="test", name="agent.node1") as thief,
        connect_bus(as_client_of(server, pki, "agent.node1"), cluster="test", name="agent.node1") as node,
        connect_bus(as_client_of(server, pki, "agent.node2"), cluster="test", name="agent.node2") as other,
        connect_bus(as_client_of(server, pki, "ipam"), cluster="test", name="ipam.a") as ipam,
    ):
        assert await answered(thief, ipam)
        pki.revoke([AGENT], datetime.now(UTC))
        os.kill(server.pid, signal.SIGHUP)
        async with asyncio.timeout(60):
            while thief.connected or node.connected:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        assert not await lets_in(stolen)
        pki.issue([AGENT], (), datetime.now(UTC))
        os.kill(server.pid, signal.SIGHUP)
        async with asyncio.timeout(60):
            await node.wait_connected()  # by itself, with the new one
        assert await answered(node, ipam)
        assert not await lets_in(stolen)
        assert not thief.connected
        await other.flush()
        assert [bus.counters.disconnects for bus in (other, ipam)] == [0, 0]


async def test_nats_server_keeps_old_certificate_until_new_key_pair_is_complete(
    tmp_path: Path, server: Server, pki: PkiDirectory
) -> None:
    """Copies arrive file by file."""
    own, config, log = (
        pki.of(Principal(Role.NATS)),
        as_client_of(server, pki, "agent.node1"),
        tmp_path / "nats-server.log",
    )
    old = {name: (own / name).read_bytes() for name in (CERTIFICATE, KEY)}
    pki.rotate(datetime.now(UTC))
    new = {name: (own / name).read_bytes() for name in old}
    for damaged in (old[KEY], b"", new[KEY][:100]):
        (own / KEY).write_bytes(damaged)
        known = log.read_text().count("Failed to reload")
        os.kill(server.pid, signal.SIGHUP)
        async with asyncio.timeout(60):
            while log.read_text().count("Failed to reload") == known:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        assert shown_by(server) == old[CERTIFICATE].split()
        assert await lets_in(config)
    (own / KEY).write_bytes(new[KEY])
    os.kill(server.pid, signal.SIGHUP)
    async with asyncio.timeout(60):
        while shown_by(server) != new[CERTIFICATE].split():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    assert await lets_in(config)


def shown_by(server: Server) -> list[bytes]:
    return ssl.get_server_certificate(("127.0.0.1", server.port)).encode().split()


async def test_narrowed_nats_permissions_end_only_forbidden_subscriptions(server: Server, pki: PkiDirectory) -> None:
    config = pki.of(Principal(Role.NATS)) / NATS_CONFIG
    heard: asyncio.Queue[str] = asyncio.Queue()

    async def hear(message: Msg) -> None:
        heard.put_nowait(message.subject)

    async with (
        connect_bus(as_client_of(server, pki, "agent.node1"), cluster="test", name="agent.node1") as agent,
        connect_bus(as_client_of(server, pki, "ipam"), cluster="test", name="ipam.a") as ipam,
    ):
        nodes, pools = (agent.subjects.delta(table, ONE_SHARD) for table in (NODES, POOLS))
        for subject in (nodes, pools):
            await agent.subscribe(subject, hear)
        await agent.flush()
        settings = json.loads(config.read_text())
        (user,) = (each for each in settings["authorization"]["users"] if each["user"].endswith(f"CN={AGENT}"))
        user["permissions"]["subscribe"]["allow"].remove(agent.subjects.delta(NODES))
        config.write_text(json.dumps(settings))
        os.kill(server.pid, signal.SIGHUP)
        async with asyncio.timeout(60):
            while nodes not in agent.refusals.subscriptions:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            for subject in (nodes, pools):
                await ipam.publish(subject, b"")
            assert await heard.get() == pools
        assert [bus.counters.disconnects for bus in (agent, ipam)] == [0, 0]


async def test_nats_ca_rotates_under_traffic_without_restart(server: Server, pki: PkiDirectory) -> None:
    former = shutil.copytree(pki.of(AGENT), pki.path.parent / "former")

    async def connections_pass() -> None:
        async with connect_bus(as_client_of(server, pki, "agent.node1"), cluster="test", name="agent.node1") as new:
            assert await answered(new, ipam)

    async with (
        connect_bus(as_client_of(server, pki, "agent.node1"), cluster="test", name="agent.node1") as agent,
        connect_bus(as_client_of(server, pki, "ipam"), cluster="test", name="ipam.a") as ipam,
    ):
        steps = (pki.prepare_authority, pki.switch_authority, pki.retire_authority)
        for step in steps:
            step(datetime.now(UTC))
            await connections_pass()  # before the server has heard of it
            os.kill(server.pid, signal.SIGHUP)
            assert await answered(agent, ipam)
            await connections_pass()
        shutil.copy(pki.of(AGENT) / CA_FILE, former)
        old = BusConfig(urls=(server.url,), tls=former, connect_seconds=0.5)
        async with asyncio.timeout(60):
            while await lets_in(old):  # SIGHUP takes a moment
                pass
        assert [bus.counters.disconnects for bus in (agent, ipam)] == [0, 0]
        assert [bus.counters.refusals for bus in (agent, ipam)] == [0, 0]


async def lets_in(config: BusConfig) -> bool:
    """Tell whether a client can connect."""
    try:
        async with connect_bus(config, cluster="test", name="agent.node1"):
            return True
    except Unavailable:
        return False


async def test_nats_users_authenticate_with_nkeys(tmp_path: Path) -> None:
    seeds = [nkeys.encode_seed(os.urandom(32), nkeys.PREFIX_BYTE_USER) for _ in range(2)]
    known = nkeys.from_seed(bytearray(seeds[0])).public_key.decode()
    (tmp_path / "nats.conf").write_text(f"authorization {{users: [{{nkey: {known}}}]}}")
    files = [tmp_path / "known.nk", tmp_path / "stranger.nk"]
    for file, seed in zip(files, seeds, strict=True):
        file.write_bytes(seed)
    with start_nats(tmp_path, ["-c", str(tmp_path / "nats.conf")]) as server:
        ours, others = (BusConfig(urls=(server.url,), connect_seconds=1.5, nkey_seed_file=str(file)) for file in files)
        async with connect_bus(ours, cluster="test", name="tests") as bus:
            assert await answered(bus, bus)
        for config_ in (others, BusConfig(urls=(server.url,), connect_seconds=1.5)):
            with pytest.raises(Unavailable):
                async with connect_bus(config_, cluster="test", name="tests"):
                    pass


async def test_closing_connection_to_hung_nats_server_does_not_block(
    server: Server, pki: PkiDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("asyncio.constants.SSL_SHUTDOWN_TIMEOUT", 3600.0)
    config = as_client_of(server, pki, "ipam")
    async with asyncio.timeout(60), connect_bus(config, cluster="test", name="ipam.a") as staying:
        async with connect_bus(config, cluster="test", name="ipam.b"):
            os.kill(server.pid, signal.SIGSTOP)
        await wait_until(lambda: not staying.connected)


async def test_nats_finds_user_of_agent_without_searching_all_users(tmp_path: Path, pki: PkiDirectory) -> None:
    log = tmp_path / "debug.log"
    with start_nats(tmp_path, ("-c", str(pki.path / "nats" / NATS_CONFIG), "-D", "-l", str(log))) as server:
        async with connect_bus(as_client_of(server, pki, str(AGENT)), cluster="test", name=str(AGENT)):
            assert "Using URI found in cert for auth" in log.read_text()
    assert pki.holders()[AGENT].hosts == ()
