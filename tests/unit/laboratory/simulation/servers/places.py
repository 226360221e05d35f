"""Runs the same client code against real servers and their simulated versions, for comparison."""

import asyncio
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

from cilia.bus import BusConfig
from cilia.store.kvstore import EtcdConfig
from laboratory.programs.servers import start_etcd, start_nats
from laboratory.simulation.cluster import ETCD, NATS, Cluster

T = TypeVar("T")
Script = Callable[[BusConfig, EtcdConfig], Awaitable[T]]
"""Asks the servers, and returns a transcript of what they said."""


def told_by_doubles(script: Script[T], seed: int = 1) -> T:
    """Run a script on the doubles."""
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(seed, Path(directory))

        async def run() -> T:
            cluster.add_servers()
            return await script(NATS, ETCD)

        result: T = cluster.run(run())
        return result


def told_by_servers(script: Script[T], nats: str, etcd: str) -> T:
    """Run a script on real servers."""

    async def run() -> T:
        return await script(BusConfig(urls=(nats,)), EtcdConfig(endpoints=(etcd,)))

    return asyncio.run(run())


@contextmanager
def servers(directory: Path) -> Iterator[tuple[str, str]]:
    """Run nats-server and etcd; yield their addresses."""
    config = directory / "nats.conf"
    config.write_text('ping_interval: "300ms"\nping_max: 2\n')
    with start_nats(directory, ("-c", str(config))) as nats, start_etcd(directory) as etcd:
        yield nats.url, etcd.address
