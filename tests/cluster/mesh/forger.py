"""Simulates a compromised cluster by forging its exported state as etcd's root user."""

import asyncio
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from threading import Event, Thread

import msgspec
from msgspec.structs import replace

from cilia.contracts.keys import Keys
from cilia.contracts.mesh import Pulse
from tests.cluster.convergence import etcdctl, read_etcd
from tests.cluster.mesh.stage import MESH, Site

PULSE_SECONDS = 0.3


class Forger:
    """Writer of an export; ``honest`` is what the exporter had left, by key below its root."""

    def __init__(self, site: Site) -> None:
        self._site, self._root = site, Keys(site.name).export.root
        records = asyncio.run(read_etcd(site.cluster, self._root))
        self.honest = {each.key.removeprefix(self._root): each.value for each in records}

    def put(self, rows: Mapping[str, object]) -> None:
        """Write rows: bytes as they are, and others as JSON."""
        for key, row in rows.items():
            as_root(
                self._site, "put", self._root + key, given=row if isinstance(row, bytes) else msgspec.json.encode(row)
            )

    def pulse(self, ended: Event) -> None:
        pulse = msgspec.json.decode(self.honest["pulse"], type=Pulse)
        while not ended.wait(PULSE_SECONDS):
            self.put({"pulse": (pulse := replace(pulse, count=pulse.count + 1))})


@contextmanager
def forging(site: Site) -> Iterator[Forger]:
    """Take leadership from the exporter for the block, which leaves mesh only its gateway."""
    leader_key, ended = Keys(site.name).leader("mesh"), Event()
    site.cluster.kill(MESH)
    as_root(site, "put", leader_key, "forger")
    site.cluster.start(MESH)
    forger = Forger(site)
    pulsing = Thread(target=forger.pulse, args=(ended,), name="forged pulses")
    pulsing.start()
    try:
        yield forger
    finally:
        ended.set()
        pulsing.join()
        as_root(site, "del", leader_key)


def as_root(site: Site, *words: str, given: bytes = b"") -> None:
    subprocess.run((*etcdctl(site.cluster), *words), input=given, check=True, capture_output=True)
