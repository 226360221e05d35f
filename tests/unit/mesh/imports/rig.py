"""Runs cluster a's mesh importer between its own etcd and remote etcds, fake or real."""

import asyncio
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from itertools import count
from typing import Any

import msgspec

from cilia.contracts.keys import ExportKeys, Keys
from cilia.contracts.mesh import Membership, Pulse, Reach, Remote
from cilia.contracts.mesh_service import RemoteReport
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Batch, Etcd, KvstoreRefused, Record, Txn, delete, put
from cilia.store.kvstore.watch import IDLE_SECONDS, MAX_PROBES
from cilia.store.replica.informer import apply_events
from cilia.store.replica.leadership import leader_fence
from cilia.store.replica.mirror import Mirror
from cilia.store.replica.unreadable import Unreadable
from services.mesh.cache import MeshCache
from services.mesh.config import Config
from services.mesh.imports.dial import Dial, Dialler
from services.mesh.imports.rows import Kind
from services.mesh.imports.subsystem import Imports
from tests.fakes.clock import end, now
from tests.fakes.etcd import FakeEtcd
from tests.unit.mesh.imports.exports import UNKNOWN, membership

KEYS = Keys("a")


class Export:
    """Export of a remote cluster, written by hand."""

    def __init__(self, etcd: Etcd, name: str = "b") -> None:
        self.etcd = etcd
        self.name = name
        self.keys = ExportKeys(name)
        self._pulses, self._writer = count(), secrets.token_hex(4)

    async def write(self, *rows: tuple[str, bytes | None]) -> None:
        """Change rows in one transaction."""
        root = self.keys.root
        await self.etcd.txn(Txn((), [delete(root + k) if value is None else put(root + k, value) for k, value in rows]))

    async def claim(self, **changes: Any) -> None:
        """Write the membership."""
        await self.write(("membership", msgspec.json.encode(membership(self.name, **changes))))

    async def pulse(self) -> None:
        """Say that it is whole."""
        await self.write(("pulse", msgspec.json.encode(Pulse(1, next(self._pulses), self._writer))))


class FakeRemote(FakeEtcd):
    """etcd of a remote cluster; its connections break while it is away."""

    def __init__(self) -> None:
        super().__init__()
        self.cluster_id = 1
        self.is_cut = False
        """While True, it answers only its own cluster."""
        self.page_seconds = self.answer_seconds = 0.0
        """Times that a page takes, and an answer with changes."""
        self.page_count = 1
        self.dials: list[float] = []
        self.lists = self.listing = 0

    @asynccontextmanager
    async def dial(self, _attempt: int) -> AsyncIterator[Etcd]:
        """Connect."""
        self.dials.append(now())
        self._require_link()
        yield self

    async def status(self) -> tuple[str, int]:
        return "3.5", self.cluster_id

    async def get(self, key: str, *, revision: int = 0) -> Record | None:
        if revision > self.revision:
            raise KvstoreRefused("KV/Range", "OUT_OF_RANGE", "required revision is a future revision")
        return await super().get(key, revision=revision)

    async def pages(self, prefix: str, **_: Any) -> AsyncGenerator[tuple[list[Record], int], None]:
        self.lists += 1
        for _turn in range(self.page_count):
            self.listing += 1
            try:
                await asyncio.sleep(self.page_seconds)
            finally:
                self.listing -= 1
            yield await self.range(prefix)

    async def watch_once(self, prefix: str, start: int, patience: int = 1) -> AsyncGenerator[Batch, None]:
        yield Batch(start - 1, ())
        async for batch in self.watch(prefix, start):
            self._require_link()
            if batch.resumed:
                raise Unavailable("etcd", "it was restored")
            if batch.events and self.answer_seconds > patience * (MAX_PROBES + 1) * IDLE_SECONDS:
                raise Unavailable("etcd", "the watch hangs")
            yield batch

    def _require_link(self) -> None:
        if self.is_cut:
            raise Unavailable("etcd", "no route to host")


class Home:
    """Cluster a: its etcd, a replica's cache, and the imports while that replica leads."""

    def __init__(self, etcd: Etcd, config: Config, *, is_fake: bool) -> None:
        self.etcd = etcd
        self.cache = MeshCache(KEYS, config)
        self.remotes: dict[str, FakeRemote] = {}
        self.diallers: list[Dialler] = []
        self.metrics = Metrics()
        leads = leader_fence(KEYS, "mesh", "one")
        self.imports = Imports(
            etcd=etcd, keys=KEYS, config=config, cache=self.cache, leader_fence=leads, dial=self._dial
        )
        self.imports.register_metrics(self.metrics)
        self.vanished: list[str] = []
        """Keys of the imported rows that were ever removed."""
        self.revisions: list[list[str]] = []
        """Keys below the mesh's prefix that were written or removed, by revision."""
        self.pulsing: set[Export] = set()
        self.beating = asyncio.Lock()
        self._is_fake = is_fake
        self._terms: list[asyncio.Task[None]] = []

    def _dial(self, dialler: Dialler) -> Dial:
        self.diallers.append(dialler)
        return self.remotes[dialler.remote.membership.name].dial if self._is_fake else dialler

    def lead(self) -> None:
        """Begin a term."""
        self._terms.append(asyncio.create_task(self.imports.run()))

    async def resign(self) -> None:
        """End the term."""
        terms, self._terms = self._terms, []
        await end(*terms)

    async def connect(self, claims: Membership, endpoint: str = "there:2379", **timers: float) -> None:
        """Store a connection."""
        await self.etcd.put(KEYS.remotes + claims.name, msgspec.json.encode(Remote(claims, (endpoint,), **timers)))

    async def join(self, *rows: tuple[str, bytes], name: str = "b", **timers: float) -> Export:
        """Make a fake remote cluster with a pulse, connect it, and wait until it is ready."""
        self.remotes[name] = FakeRemote()
        export = Export(self.remotes[name], name)
        await export.claim()
        await export.write(*rows)
        self.pulsing.add(export)
        await self.connect(membership(name), "there:2379", **timers)
        await self.reaches(Reach.READY, name)
        return export

    def report(self, name: str = "b") -> RemoteReport | None:
        """Return how a remote cluster is."""
        return next((each for each in self.imports.reports() if each.remote.membership.name == name), None)

    def rows(self, name: str = "b") -> dict[str, bytes]:
        """Return the stored rows of a cluster by their exported keys, but its unknown pod."""
        prefixes = {kind: f"{KEYS.mesh}{kind}/{name}/" for kind in Kind}
        found = {
            f"{kind}/{key.removeprefix(prefix)}": value
            for kind, prefix in prefixes.items()
            for key, value in self.cache.imported.items()
            if key.startswith(prefix)
        }
        return {key: value for key, value in found.items() if key != UNKNOWN}

    def metric(self, name: str, cluster: str = "b") -> float:
        """Return the sum of a cluster's series of ``cilia_mesh_remote_<name>``."""
        (family,) = (each for each in self.metrics.collect() if each.name == f"cilia_mesh_remote_{name}")
        return sum(value for labels, value in family.numbers if labels["target_cluster"] == cluster)

    async def until(self, holds: Callable[[], object]) -> None:
        """Wait until something holds."""
        async with asyncio.timeout(60):
            while not holds():
                for term in self._terms:
                    assert not term.done(), term.result()
                await asyncio.sleep(0.02)

    async def reaches(self, reach: Reach, name: str = "b") -> None:
        """Wait until a remote cluster has a reach."""
        await self.until(lambda: (report := self.report(name)) and report.standing.reach is reach)

    async def has(self, keys: set[str], name: str = "b") -> None:
        """Wait until exactly these rows are stored."""
        await self.until(lambda: self.rows(name).keys() == keys)

    async def follow(self, ready: asyncio.Event) -> None:
        """Keep the cache, and note what happens to imported rows."""
        mirror = Mirror(self.etcd, KEYS, "mesh", clock=now)
        unreadable = Unreadable()
        async for step in mirror.follow(self.cache.prefixes, self.cache.live_rows):
            apply_events(self.cache, step, unreadable)
            ready.set()
            events = [each for each in getattr(step, "events", ()) if each.key.startswith(KEYS.mesh)]
            self.vanished += [each.key.removeprefix(KEYS.mesh) for each in events if each.removed]
            for revision in sorted({each.revision for each in events}):
                self.revisions.append([e.key.removeprefix(KEYS.mesh) for e in events if e.revision == revision])

    async def beat(self) -> None:
        """Have the exports of ``pulsing`` pulse."""
        while True:
            async with self.beating:
                for export in list(self.pulsing):
                    await export.pulse()
            await asyncio.sleep(1.0 if self._is_fake else 0.1)


@asynccontextmanager
async def _open_home(etcd: Etcd, config: Config) -> AsyncIterator[Home]:
    home, ready = Home(etcd, config, is_fake=isinstance(etcd, FakeEtcd)), asyncio.Event()
    await etcd.put(KEYS.leader("mesh"), b"one")
    loops = asyncio.create_task(home.follow(ready)), asyncio.create_task(home.beat())
    try:
        await ready.wait()
        home.lead()
        yield home
    finally:
        await home.resign()
        await end(*loops)


def open_home(etcd: Etcd | None = None, **settings: Any) -> AbstractAsyncContextManager[Home]:
    """Have cluster a import for the block; by default it and the remotes have fake etcds."""
    return _open_home(etcd or FakeEtcd(), Config(cluster="a", **settings))
