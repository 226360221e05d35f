"""Runs the agent's Service directory and reconciler over in-memory BPF maps."""

import asyncio
from collections.abc import Iterable

from cilia.abi import maps, structs
from cilia.contracts.services import BackendKey
from laboratory.service_maps import HERE, WEB
from laboratory.simulation.kernel.maps import MemoryObjects
from services.agent.base.address import ip_text, parse_packed, unpack_ip
from services.agent.core.balancer.directory import ServiceDirectory, ServiceView
from services.agent.core.balancer.entries import LAYOUTS
from services.agent.core.balancer.maps import ServiceMaps
from services.agent.core.balancer.reconciler import ServiceReconciler


class Rig:
    """One life of an agent; the next is made over the same ``objects``."""

    def __init__(self, objects: MemoryObjects | None = None) -> None:
        self.objects = objects or MemoryObjects()
        self.directory = ServiceDirectory()
        self.maps = ServiceMaps(self.objects.loaded)
        self.complete = asyncio.Event()
        self.reconciler = ServiceReconciler(self.directory, self.maps, HERE, self._wait_tables)
        self._keys: dict[str, Iterable[BackendKey]] = {}

    async def _wait_tables(self) -> None:
        await self.complete.wait()

    def hear_service(self, view: ServiceView | None, name: str = "default/web") -> None:
        self.directory.feed_services({name: view.service} if view else {}, () if view else [name])
        self.reconciler.wake()

    def hear_backends(self, view: ServiceView | None, name: str = "default/web") -> None:
        backends = view.backends if view else {}
        self.directory.feed_backends(backends, self._keys.get(name, ()) - backends.keys())
        self._keys[name] = backends
        self.reconciler.wake()

    async def apply(self, view: ServiceView | None, name: str = "default/web") -> None:
        self.hear_service(view, name)
        self.hear_backends(view, name)
        await self.reconciler.step()

    async def sweep(self) -> None:
        await self.maps.sweep(lambda: asyncio.sleep(0))

    def contents(self) -> list[dict[object, object]]:
        return [dict(self.objects.map(layout).held) for layout in LAYOUTS]

    def slots(self, frontend: structs.Frontend) -> list[structs.Slot]:
        held = self.objects.map(maps.SLOTS).held
        return [held[structs.SlotKey(frontend.service, index, frontend.set)] for index in range(frontend.count_)]

    def served(self, port: int = 80) -> list[str] | None:
        """Return the backends of new flows to the ClusterIP; None: it is no frontend."""
        found = self.objects.map(maps.FRONTENDS).lookup(
            structs.FrontendKey(parse_packed(WEB.cluster_ips[0]), port, 6, 0)
        )
        return None if found is None else [ip_text(unpack_ip(slot.address)) for slot in self.slots(found)]
