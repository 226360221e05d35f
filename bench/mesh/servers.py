"""Runs etcd, NATS and Cilia's components for one cluster of the mesh benchmark."""

import asyncio
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from typing import Final
from urllib.error import URLError

from bench.scale.monitor import Monitor, fetch
from bench.stage import LARGE_POOL
from cilia.bus import BusConfig, connect_bus
from cilia.cli.localcluster.cluster import NO_SERVICE_SETTINGS
from cilia.cli.localcluster.processes import (
    MAX_PAYLOAD_BYTES,
    MAX_REQUEST_BYTES,
    MAX_TXN_OPS,
    PING_SECONDS,
    SERVICES,
    ServiceSettings,
)
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from laboratory.programs.servers import Server, free_port, start_etcd, start_nats
from laboratory.programs.services import Harness

CLUSTER: Final = "scale"
REPLICAS: Final = ("a", "b")
ETCD_OPTIONS: Final = (f"--max-txn-ops={MAX_TXN_OPS}", f"--max-request-bytes={MAX_REQUEST_BYTES}")
ETCD_SECONDS: Final = 30
"""Timeout of etcd requests. It is long, so that a busy disk delays changes without failing them."""


@dataclass(frozen=True, slots=True)
class Servers:
    """One cluster's etcd and NATS."""

    etcd: Server
    nats: Server
    directory: Path
    monitor: Monitor

    @asynccontextmanager
    async def stage(self, cluster: str = CLUSTER) -> AsyncIterator[Harness]:
        """Connect to both for the block."""
        kvstore = EtcdConfig(
            endpoints=(self.etcd.address,),
            timeout_seconds=ETCD_SECONDS,
            max_txn_ops=MAX_TXN_OPS,
            max_request_bytes=MAX_REQUEST_BYTES,
        )
        async with (
            connect_bus(BusConfig(urls=(self.nats.url,)), cluster=cluster, name="bench") as bus,
            connect_kvstore(kvstore) as etcd,
        ):
            yield Harness(cluster, self.etcd, self.nats, self.directory, bus, etcd)


@contextmanager
def start_servers() -> Iterator[Servers]:
    """Run etcd and NATS for the block, as a local cluster has them."""
    port = free_port()
    with tempfile.TemporaryDirectory(prefix="cilia-") as name:
        directory = Path(name)
        config = directory / "nats.conf"
        config.write_text(f'max_payload: {MAX_PAYLOAD_BYTES}\nping_interval: "{PING_SECONDS:g}s"\nping_max: 2\n')
        with (
            start_etcd(directory, ETCD_OPTIONS, durable=True) as etcd,
            start_nats(directory, ("-c", str(config), "-m", str(port))) as nats,
        ):
            yield Servers(etcd, nats, directory, Monitor(f"http://127.0.0.1:{port}", f"http://{etcd.address}"))


@asynccontextmanager
async def run_services(
    stage: Harness,
    names: Sequence[str] = SERVICES,
    replicas: Sequence[str] = REPLICAS,
    own_settings: ServiceSettings = NO_SERVICE_SETTINGS,
) -> AsyncIterator[Mapping[str, int]]:
    """Run components during the block, and yield each replica's PID once all are healthy."""
    pids, urls = dict[str, int](), list[str]()
    settings = {
        "log_level": "error",
        "etcd_max_txn_ops": str(MAX_TXN_OPS),
        "etcd_max_request_bytes": str(MAX_REQUEST_BYTES),
        "etcd_timeout_seconds": str(ETCD_SECONDS),
    }
    own_settings = {"ipam": {"pools": LARGE_POOL}, **own_settings}
    async with AsyncExitStack() as stack:
        for name, replica in product(names, replicas):
            listen = f"127.0.0.1:{free_port()}"
            running = stage.service(name, replica, telemetry_listen=listen, **settings, **own_settings.get(name, {}))
            pids[f"{name}-{replica}"] = (await stack.enter_async_context(running)).process.pid
            urls.append(f"http://{listen}/healthz")
        for url in urls:
            while not await _answers(url):  # noqa: ASYNC110 - another process is polled
                await asyncio.sleep(0.05)
        yield pids


async def _answers(url: str) -> bool:
    try:
        await fetch(url)
    except (URLError, OSError):
        return False
    return True
