"""The agent's writer and the resolver on loopback, with dnspython as the client."""

import asyncio
import socket
from contextlib import suppress

import dns.asyncquery
import dns.message
import pytest

from cilia.contracts.services import Backend, BackendKey, Balancing, Service, ServicePort, ServiceType
from cilia.model.dns.files import NAMES_FILE
from cilia.model.dns.zone import ResolverSettings
from services.agent.core.balancer.directory import ServiceView
from services.agent.features.names.records import service_records
from services.agent.features.names.writer import ZoneWriter
from services.dns.names import server
from services.dns.names.role import NamesRole

ADDRESS, CLIENT = "127.77.0.1", "127.77.0.2"
PORTS = (ServicePort("http", 6, 80), ServicePort("", 17, 81))


class Rig:
    def __init__(self, directory):
        self.directory, self.writer = directory, ZoneWriter(directory)
        with socket.create_server((ADDRESS, 0)) as probe:
            self.port = probe.getsockname()[1]

    async def start(self, **settings):
        usual = {"addresses": (ADDRESS,), "port": self.port, "domain": "cluster.local", "clients": ("127.77.0.0/24",)}
        self.writer.configure(ResolverSettings(**usual | settings))
        await self.writer.flush()
        self.role = NamesRole(self.directory / NAMES_FILE)
        await asyncio.to_thread(self.role.prepare)
        self.task = asyncio.create_task(self.role.serve())

    async def stop(self):
        self.task.cancel()
        with suppress(asyncio.CancelledError):
            await self.task
        self.role.close()

    async def restart(self, **settings):
        await self.stop()
        await self.start(**settings)

    async def service(self, key, *cluster_ips, backends=None, is_global=False):
        row = Service(1, 0, ServiceType.CLUSTER_IP, PORTS, cluster_ips, balancing=Balancing(is_global=is_global))
        rows = {BackendKey(key, at, (8080, 81)): Backend(0, **fields) for at, fields in (backends or {}).items()}
        await self.put(key, service_records(key, ServiceView(row, rows), domain="cluster.local", cluster="east"))

    async def put(self, key, records):
        self.writer.put(key, records)
        await self.writer.flush()

    async def ask(self, name, kind="A", *, over="udp", source=CLIENT, seconds=30, **options):
        query = dns.message.make_query(name, kind, **options)
        return await getattr(dns.asyncquery, over)(query, ADDRESS, seconds, self.port, source)

    async def values(self, *question, **options):
        return sorted(str(each) for group in (await self.ask(*question, **options)).answer for each in group)


@pytest.fixture
async def rig(tmp_path, monkeypatch):
    monkeypatch.setattr(server, "REFRESH_SECONDS", 0)
    monkeypatch.setattr(server, "DRAIN_SECONDS", 0)
    running = Rig(tmp_path)
    await running.start()
    await running.service("shop/web", "10.96.0.1")
    yield running
    await running.stop()
