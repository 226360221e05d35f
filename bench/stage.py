"""Starts NATS and an etcd with fsync for the control-plane benchmarks, and connects to both."""

import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from cilia.bus import BusConfig, connect_bus
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from laboratory.programs.servers import start_etcd, start_nats
from laboratory.programs.services import Harness

LARGE_POOL = "default=10.0.0.0/8/24"
"""Pool for benchmarks, because ipam's default has blocks for only 256 nodes."""


@asynccontextmanager
async def open_stage() -> AsyncIterator[Harness]:
    """Run the servers for the block."""
    with (
        tempfile.TemporaryDirectory() as name,
        start_etcd(Path(name), durable=True) as etcd,
        start_nats(Path(name)) as nats,
    ):
        async with (
            connect_bus(BusConfig(urls=(nats.url,)), cluster="bench", name="bench") as bus,
            connect_kvstore(EtcdConfig(endpoints=(etcd.address,))) as kvstore,
        ):
            yield Harness("bench", etcd, nats, Path(name), bus, kvstore)
