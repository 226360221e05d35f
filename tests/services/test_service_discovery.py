"""Components answer NATS' service discovery, and stay healthy while NATS does not permit it."""

import asyncio
import json

from cilia.bus import connect_bus
from cilia.bus.rpc.calls import serve_alone
from cilia.bus.rpc.discovery import DiscoveryResponder
from cilia.cli.localcluster.credentials import make_credentials
from cilia.contracts.ipam import IPAM_USAGE
from cilia.contracts.messages import Empty
from cilia.flows.relay.live import in_background
from laboratory.programs.secured import as_client_of, start_secure_nats
from laboratory.wait import wait_until
from tests.fakes.bus import Broker
from tests.fakes.clock import in_fake_time, settle


async def discover(bus, tokens):
    """Return the first response, or None if there is no responder."""
    responses, inbox = asyncio.Queue(), bus.new_inbox()
    async with bus.subscribed(inbox, responses.put), asyncio.timeout(20):
        await bus.publish(f"$SRV.{tokens}", b"", reply=inbox)
        return json.loads((await responses.get()).data or "null")


@in_fake_time
async def test_discovery_distinguishes_clusters_and_lists_a_call_only_while_it_is_served():
    async def usage(_):
        return Empty()

    broker = Broker()
    client, east, west = broker.bus(), broker.bus(), broker.bus()
    async with (
        in_background(DiscoveryResponder(east, "ipam", cluster="east", replica="a.b").run()),
        in_background(DiscoveryResponder(west, "ipam", cluster="west", replica="a.b").run()),
    ):
        async with in_background(serve_alone(east, "ipam", IPAM_USAGE.handled_by(usage))):
            await settle()
            for payload in (b"{}", b"7"):
                await client.publish(client.subjects.request("ipam", "usage"), payload)
            await settle()
            (stats,) = (await discover(client, "STATS.cilia-ipam.east_a_b"))["endpoints"]
            assert (stats["num_requests"], stats["num_errors"], stats["last_error"]) == (2, 1, "invalid")
            other = await discover(client, "INFO.cilia-ipam.west_a_b")
            assert (other["metadata"]["cluster"], other["endpoints"]) == ("west", [])
        assert (await discover(client, "INFO.cilia-ipam.east_a_b"))["endpoints"] == []
        await client.publish("$SRV.PING", b"", reply=client.subjects.shadow())
        assert "shadow" not in broker.subjects_sent()


async def test_nats_permissions_allow_discovery(tmp_path):
    pki = make_credentials(tmp_path / "pki", "test", "observer.eve")
    with start_secure_nats(tmp_path, pki) as nats:
        async with (
            connect_bus(as_client_of(nats, pki, "ipam"), cluster="test", name="ipam.a") as bus,
            connect_bus(as_client_of(nats, pki, "observer.eve"), cluster="test", name="observer.eve") as client,
            in_background(DiscoveryResponder(bus, "ipam", cluster="test", replica="A").run()),
        ):
            await wait_until(lambda: discover(client, "PING.cilia-ipam.test_A"))
            assert (bus.refusals.subscriptions, bus.counters.refusals) == (set(), 0)
