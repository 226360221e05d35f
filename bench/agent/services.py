"""Publishes a large cluster's Services and backends in place of the loadbalancer component."""

import asyncio
from ipaddress import IPv4Address
from itertools import count, product
from random import Random
from socket import IPPROTO_TCP
from typing import Final

from bench.scale import workload
from bench.scale.pacing import due
from bench.scale.population import NAMESPACE_PODS, namespace_name, node_name
from bench.scale.rows import block_of
from cilia.bus import Bus
from cilia.contracts.announcements import ANNOUNCEMENTS
from cilia.contracts.services import BACKENDS, SERVICES, Backend, BackendKey, Service, ServicePort, ServiceType
from cilia.runtime.process.lifecycle import supervise
from cilia.table.churn import ChurnPublisher
from cilia.table.publisher import TablePublisher

NAMESPACES: Final = workload.FULL_NODES * workload.NODE_PODS // NAMESPACE_PODS
SERVICE_COUNT: Final = NAMESPACES * len(workload.BACKENDS)
FIRST_FRONTEND: Final = IPv4Address("10.96.1.0")
PORTS: Final = (ServicePort("", IPPROTO_TCP, 80, 8080),)
GAP_SECONDS: Final = 0.005
"""Time between a backend's removal and the arrival of its replacement."""


class ServiceTables:
    """The tables that all agents receive from the loadbalancer, with its kinds of publisher."""

    def __init__(self, bus: Bus) -> None:
        self._random, self._sequences = Random(1), count(2)
        services, backends = dict[str, Service](), dict[BackendKey, Backend]()
        for number, (place, app) in enumerate(product(range(NAMESPACES), workload.BACKENDS), 1):
            name, address = f"{namespace_name(place)}/{app}", str(FIRST_FRONTEND + number)
            services[name] = Service(number, 1, ServiceType.CLUSTER_IP, PORTS, (address,), has_backends=True)
            backends.update(self._new_backend(name) for _ in range(workload.BACKENDS[app]))
        self._keys = list(backends)
        self._services, self._backends = TablePublisher(bus, SERVICES), ChurnPublisher(bus, BACKENDS)
        self._announcements = TablePublisher(bus, ANNOUNCEMENTS)
        self._services.reset(services, 1, 1)
        self._backends.reset(backends, 1, 1)
        self._announcements.reset({}, 1, 1)
        self.changes = 0

    async def serve(self) -> None:
        """Publish the tables until cancelled."""
        tables = (self._services, self._backends, self._announcements)
        for table in tables:
            table.lead()
        await supervise({name: loop for table in tables for name, loop in table.loops().items()}, stop=asyncio.Event())

    async def churn(self) -> None:
        """Replace each backend once an hour on average, until cancelled."""
        async for _ in due(len(self._keys) / workload.POD_LIFE_SECONDS):
            index = self._random.randrange(len(self._keys))
            old = self._keys[index]
            self._commit({}, [old])
            await asyncio.sleep(GAP_SECONDS)
            self._keys[index], backend = self._new_backend(old.service)
            self._commit({self._keys[index]: backend}, [])

    def _commit(self, upserts: dict[BackendKey, Backend], removes: list[BackendKey]) -> None:
        sequence = next(self._sequences)
        self._services.commit(sequence, {})
        self._backends.commit(sequence, upserts, removes)
        self.changes += 1

    def _new_backend(self, service: str) -> tuple[BackendKey, Backend]:
        random = self._random
        node = random.randrange(workload.FULL_NODES)
        address = f"{block_of(node).rpartition('.')[0]}.{2 + random.randrange(workload.NODE_PODS)}"
        pod = f"{service.partition('/')[2]}-{0:010x}-{random.getrandbits(20):05x}"
        return BackendKey(service, address, (8080,)), Backend(1, node=node_name(node), pod=pod)
