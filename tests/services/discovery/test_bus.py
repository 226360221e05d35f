"""NATS clients follow the servers file."""

import asyncio

import pytest
from msgspec.structs import replace

from cilia.bus import BusConfig, connect_bus, open_bus
from cilia.runtime.errors import Unavailable
from laboratory.programs.servers import free_port
from laboratory.wait import wait_until


async def test_agent_waits_for_the_file_and_leaves_a_healthy_server_of_an_ended_epoch(site):
    old, new, received = site.nats("a"), site.nats("b"), asyncio.Queue()
    async with open_bus(site.bus_config, cluster="local", name="agent.one") as bus:
        await asyncio.sleep(0)
        site.publish("a", [old])
        await bus.subscribe("news", received.put)
        site.publish("b")
        await wait_until(lambda: not bus.connected)
        site.publish("b", [old, new])
        await bus.wait_connected()
        async with connect_bus(BusConfig(urls=(new.url,), tls=site.tls), cluster="local", name="admin") as other:
            await other.publish("news", b"hello")
            assert (await received.get()).data == b"hello"


async def test_nats_server_of_another_epoch_is_refused(site):
    site.publish("b", [site.nats("a")])
    with pytest.raises(Unavailable, match=r"not valid for 'b\.servers\.cilia'"):
        async with connect_bus(replace(site.bus_config, connect_seconds=1), cluster="local", name="admin"):
            pass


async def test_client_learns_live_nats_servers_and_forgets_dead_ones(site):
    route = f"nats://127.0.0.1:{free_port()}"
    first = site.nats("a", "--cluster_name=a", f"--cluster={route}")
    site.publish("a", [first])
    async with connect_bus(site.bus_config, cluster="local", name="admin") as bus:
        second = site.nats("a", "--cluster_name=a", f"--cluster=nats://127.0.0.1:{free_port()}", f"--routes={route}")
        await wait_until(lambda: second.address in bus._client._announced)
        first.kill()
        await wait_until(lambda: bus.counters.reconnects)
        await wait_until(lambda: first.address not in bus._client._announced)
        await bus.flush()
