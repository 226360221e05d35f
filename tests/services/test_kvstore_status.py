"""Tests how ``cilia status`` reports a three-member etcd that is healthy, full or losing quorum."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from cilia.bus import BusConfig, connect_bus
from cilia.store.kvstore import EtcdConfig, OutOfSpace, connect_kvstore
from laboratory.command_line import cilia
from laboratory.programs.servers import Server, free_port, start_nats
from laboratory.programs.services import Harness
from laboratory.wait import block_until

QUOTA_BYTES = 4_000_000


@pytest.fixture
def members(tmp_path: Path) -> Iterator[list[Server]]:
    peers = {name: f"http://127.0.0.1:{free_port()}" for name in "abc"}
    with ExitStack() as stack:
        servers = []
        for name, peer in peers.items():
            port = free_port()
            options = {
                "name": name,
                "data-dir": tmp_path / name,
                "quota-backend-bytes": QUOTA_BYTES,
                "initial-cluster": ",".join(map("=".join, peers.items())),
                **dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), peer),
                **dict.fromkeys(("listen-client-urls", "advertise-client-urls"), f"http://127.0.0.1:{port}"),
            }
            servers.append(Server(["etcd", *(f"--{key}={value}" for key, value in options.items())], port, tmp_path))
            stack.callback(servers[-1].kill)
        yield servers


async def says(stage: Harness, text: str) -> None:
    def is_said() -> bool:
        shown = cilia("status", "--nats", stage.nats.url, "--cluster", stage.cluster).stdout
        print(shown)
        return text in " ".join(shown.split())

    await asyncio.to_thread(block_until, is_said)


async def test_cilia_status_reports_etcd_quorum_and_disk_space(members: list[Server], tmp_path: Path) -> None:
    addresses = tuple(each.address for each in members)
    with start_nats(tmp_path) as nats:
        async with (
            connect_bus(BusConfig(urls=(nats.url,)), cluster="three", name="test") as bus,
            connect_kvstore(EtcdConfig(endpoints=addresses, timeout_seconds=20)) as kvstore,
        ):
            stage = Harness("three", members[0], nats, tmp_path, bus, kvstore)
            async with stage.service("ipam", etcd_endpoints=",".join(addresses), etcd_quota_bytes=str(QUOTA_BYTES)):
                await says(stage, "etcd OK 3 of 3 members, quorum")
                with suppress(OutOfSpace):
                    for _ in range(100):
                        await kvstore.put("ballast", bytes(500_000))
                await says(stage, "DEGRADED: etcd: alarm NOSPACE")
                members[2].kill()
                await says(stage, f"members outside the quorum: {addresses[2]} (connection refused); 2 of 3 members")
                members[1].kill()
                await says(stage, "etcd ERROR no quorum; 1 of 3 members")
