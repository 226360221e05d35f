"""Random histories of services, received in any order.

No map write leaves a service half updated, and the final maps equal a full recomputation.
"""

import asyncio
from collections import deque
from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.abi import maps, structs
from cilia.contracts.services import Algorithm, Backend, BackendState, Balancing, ServicePort
from laboratory.service_maps import service_view, set_services
from services.agent.core.balancer.directory import ServiceView
from tests.unit.agent.core.balancer.rig import Rig

NAMES = ("a/a", "a/b", "a/c")


class Killed(Exception):
    """The agent ends between two stores."""


class History:
    """The truth, and a node that hears each table of each service at its own pace."""

    def __init__(self, random: Random) -> None:
        self.random, self.rig = random, Rig()
        self.truth: dict[str, ServiceView] = {}
        self.lines = {
            (name, hear): deque[ServiceView | None]()
            for name in NAMES
            for hear in (Rig.hear_service, Rig.hear_backends)
        }
        self.generation, self.stores_to_live = 0, -1
        self.rig.objects.written = self.check_store

    def check_store(self, _: str) -> None:
        objects = self.rig.objects
        for key, frontend in objects.map(maps.FRONTENDS).items():
            for slot in self.rig.slots(frontend):
                assert (slot.address[14], slot.port) == (frontend.service, key.port + 8000)
                assert structs.Backend(frontend.service, slot.address, slot.port, 6) in objects.map(maps.BACKENDS).held
            if frontend.maglev and frontend.count_:
                assert structs.SlotKey(frontend.service, 0, frontend.set) in objects.map(maps.MAGLEV).held
            if frontend.ranges:
                assert (frontend.service, frontend.ranges) in {
                    each[1:3] for each in objects.map(maps.SOURCE_RANGES).held
                }
        self.stores_to_live -= 1
        if not self.stores_to_live:
            raise Killed

    def draw(self, name: str, number: int) -> ServiceView:
        random = self.random
        taken = {view.service.cluster_ips[0] for view in self.truth.values()}
        place = random.choice([each for each in range(3) if f"10.96.0.{each}" not in taken])
        states = [*BackendState, *[BackendState.ACTIVE] * 8]
        backends = {
            f"10.1.{number}.{pod}": Backend(
                self.generation, random.choice(states), node=random.choice(("here", "there"))
            )
            for pod in random.sample(range(4), random.randrange(4))
        }
        ranges = random.choice([(), ("10.0.0.0/8",), ("10.0.0.0/8", "fd00::/8")])
        return service_view(
            backends,
            name,
            id=number,
            generation=self.generation,
            cluster_ips=(f"10.96.0.{place}",),
            balancer_ips=(f"203.0.113.{place}",),
            ports=tuple(
                ServicePort(str(port), 6, port, 8000 + port) for port in random.sample((80, 81), random.randint(1, 2))
            ),
            balancing=Balancing(random.choice(list(Algorithm)), 251, 0, ranges, external_local=random.random() < 0.5),
        )

    def change(self) -> None:
        self.generation += 1
        name = self.random.choice(NAMES)
        before = self.truth.pop(name, None)
        if self.random.random() < 0.8:
            self.truth[name] = self.draw(name, before.service.id if before else self.generation)
        for hear in (Rig.hear_service, Rig.hear_backends):
            self.lines[name, hear].append(self.truth.get(name))

    def deliver(self, share: float) -> None:
        for (name, hear), line in self.lines.items():
            while line and self.random.random() < share:
                hear(self.rig, line.popleft(), name)

    def restart(self) -> None:
        self.rig = Rig(self.rig.objects)
        self.lines = {(name, hear): deque([self.truth.get(name)]) for name, hear in self.lines}

    async def run(self) -> None:
        for _ in range(40):
            self.change()
            self.deliver(0.6)
            self.stores_to_live = self.random.randint(1, 20) if self.random.random() < 0.1 else -1
            try:
                await self.rig.reconciler.step()
                if self.random.random() < 0.5:
                    await self.rig.sweep()
            except Killed:
                self.restart()
        self.stores_to_live = -1
        self.deliver(1)
        await self.rig.reconciler.step()
        list(self.rig.reconciler.plan.complete())
        await self.rig.reconciler.step()
        await self.rig.sweep()


@given(st.integers())
@settings(max_examples=60, deadline=None)
def test_incremental_service_maps_equal_full_recomputation(seed: int) -> None:
    history, fresh = History(Random(seed)), Rig()
    asyncio.run(history.run())
    set_services(fresh.objects.loaded, *history.truth.values())
    assert history.rig.contents() == fresh.contents()
    assert history.rig.maps.counts == list(map(len, fresh.contents()))
    assert not history.rig.reconciler.unrealised()
