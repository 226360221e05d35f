"""Measures how long an agent takes to decode many Services and write them to the BPF maps."""

import asyncio
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import Final

import msgspec

from bench.report import Figure, summarize
from bench.services.kube_proxy import RIVALS, kube_proxy
from bench.services.population import Numbered, numbered
from cilia.abi import maps
from cilia.cli.localcluster.layout import Layout
from cilia.contracts.services import Backend, BackendKey, Service
from cilia.kernel.datapath.objects import LoadedObject
from laboratory.datapath.rig import empty, node
from laboratory.rounds import Rounds
from laboratory.service_maps import HERE
from services.agent.core.balancer.directory import ServiceDirectory
from services.agent.core.balancer.maps import ServiceMaps
from services.agent.core.balancer.reconciler import ServiceReconciler

SERVICES, BACKENDS = 1000, 10
NAME: Final = f"services.program_{SERVICES}x{BACKENDS}"
_Rows = tuple[list[tuple[str, Service]], list[tuple[BackendKey, Backend]]]


def measure_programming(turns: Rounds, rounds: int) -> Iterator[Figure]:
    """Time the agent's reconciler on real maps, and the loading of kube-proxy's rules."""
    batches = (numbered(range(each * SERVICES, (each + 1) * SERVICES), BACKENDS) for each in range(rounds))
    with node() as here:
        subjects = {NAME: lambda: asyncio.run(program(here.objects, next(batches)))}  # no cache knows them
        subjects |= {f"{NAME}.{rival}": partial(_load_rules, rival) for rival in RIVALS}
        for name, samples in turns.take("programming", subjects, rounds).items():
            yield summarize(f"{name}.s", "s", samples)


async def program(objects: LoadedObject, services: Sequence[Numbered]) -> float:
    """Return the seconds needed to write Services to empty maps. Then check and clear the maps."""
    heard = _encode(services)
    with closing(ServiceMaps(objects)) as written, objects.map(maps.SLOTS) as slots:
        directory = ServiceDirectory()
        reconciler = ServiceReconciler(directory, written, HERE, lambda: asyncio.sleep(0))
        began = time.perf_counter()
        rows, backends = msgspec.msgpack.decode(heard, type=_Rows)
        directory.feed_services(dict(rows), ())
        directory.feed_backends(dict(backends), ())
        while await reconciler.step():
            pass
        seconds = time.perf_counter() - began
        assert not reconciler.unrealised()
        assert len(list(slots.keys())) == len(backends)
        for each in written.maps:
            empty(each)
    return seconds


def _encode(services: Sequence[Numbered]) -> bytes:
    views = [each.view() for each in services]
    rows = [(next(iter(view.backends)).service, view.service) for view in views]
    return msgspec.msgpack.encode((rows, [pair for view in views for pair in view.backends.items()]))


def _load_rules(rival: str) -> float:
    with kube_proxy(Layout(f"bench-{os.getpid()}-rules"), rival, numbered(range(SERVICES), BACKENDS)) as (_, seconds):
        return seconds
