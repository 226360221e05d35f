"""Runs a replica of the mesh component over a fake etcd, with its cache, tables, API and
exporter.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.mesh import CLUSTERS, REMOTE_NODES, Pulse
from cilia.store.replica.informer import Informer
from cilia.store.replica.leadership import leader_fence, run_while_elected
from cilia.store.replica.mirror import Mirror
from cilia.table.publisher import TablePublisher
from services.mesh.cache import MeshCache
from services.mesh.config import Config
from services.mesh.connections import Connections
from services.mesh.exports.exporter import Exporter
from services.mesh.exports.shared_backends import SharedBackends
from tests.fakes.bus import Broker
from tests.fakes.clock import now
from tests.fakes.election import Candidate
from tests.fakes.etcd import FakeEtcd
from tests.unit.agent.loops import running
from tests.unit.mesh.home import home

KEYS = Keys("a")


@dataclass
class Belief(Candidate):
    """Belief of a replica about itself."""

    leading: bool = True
    term: int = 1
    is_current: bool = True


class Replica:
    """The parts of a replica called ``one``, joined as the service joins them."""

    def __init__(self, etcd: FakeEtcd, **settings: Any) -> None:
        config, bus = Config(cluster="a", **settings), Broker().bus()
        self.belief = Belief()
        self.cache = MeshCache(KEYS, config)
        self.shares = SharedBackends(self.cache.choice)
        self.connections = Connections(etcd, KEYS, self.cache, self.shares.cluster_ips)
        tables = (TablePublisher(bus, CLUSTERS), TablePublisher(bus, REMOTE_NODES))
        mirror = Mirror(etcd, KEYS, "mesh", clock=now)
        self.informer = Informer(mirror, self.cache.prefixes, self.cache, tables, self.cache.live_rows)
        self.exporter = Exporter(
            etcd=etcd,
            keys=KEYS,
            config=config,
            leader_fence=leader_fence(KEYS, "mesh", "one"),
            backlog=self.cache.choice.backlog,
            shares=self.shares,
            revision=lambda: tables[0].changelog.sequence,
            is_numbered=lambda: self.cache.membership.numbering.cluster_id > 0,
            is_current=lambda: self.belief.is_current,
        )


@asynccontextmanager
async def replica(etcd: FakeEtcd, *, leading: bool = True, **settings: Any) -> AsyncIterator[Replica]:
    """Run a replica for a block, which begins once it has pulsed, if it can."""
    one = Replica(etcd, **settings)
    one.belief.leading = leading
    async with running(one.informer.run, lambda: run_while_elected(one.belief, one.exporter.run)):
        await asyncio.sleep(3.5)
        yield one


def populated() -> FakeEtcd:
    """Return an etcd with our cluster, in which the replica leads."""
    etcd = FakeEtcd(now)
    for key, value in (*home(KEYS).items(), (KEYS.leader("mesh"), b"one")):
        etcd.set(key, value)
    return etcd


def exported(etcd: FakeEtcd, prefix: str = KEYS.export.root) -> set[str]:
    """Return the keys of the export after a prefix."""
    return {key.removeprefix(prefix) for key in etcd.keys(prefix)}


def pulse(etcd: FakeEtcd) -> Pulse:
    """Return the export's pulse."""
    return msgspec.json.decode(etcd.value(KEYS.export.pulse) or b"", type=Pulse)
