"""Tests that a replica is healthy only while NATS and etcd respond, and reports which one
does not.
"""

import asyncio

from cilia.contracts.keys import Keys
from cilia.owner.mirror import Mirror
from cilia.owner.vitals import SILENCE_SECONDS, Vitals
from cilia.rpc.pauses import Pauses
from tests.fakes.bus import Broker
from tests.fakes.clock import end, in_fake_time, now
from tests.fakes.etcd import FakeEtcd

KEYS = Keys("test")


@in_fake_time
async def test_replica_is_healthy_only_while_nats_and_etcd_respond() -> None:
    bus, etcd = Broker().bus(), FakeEtcd(now)
    mirror = Mirror(etcd, KEYS, "tests", clock=now)
    vitals = Vitals(mirror, Pauses(bus, now))
    assert vitals.ailment() == "etcd has not responded yet"

    async def follow() -> None:
        async for _ in mirror.follow((KEYS.nodes,)):
            pass

    tasks = [asyncio.create_task(follow()), asyncio.create_task(vitals.run())]
    for _ in range(50):
        await asyncio.sleep(0.3)
        assert vitals.ailment() == ""
    bus.disconnect()
    await asyncio.sleep(2 * SILENCE_SECONDS)
    assert vitals.ailment().startswith("the bus has not answered for")
    bus.reconnect()
    await asyncio.sleep(1)
    assert vitals.ailment() == ""
    etcd.away = True
    await asyncio.sleep(2 * SILENCE_SECONDS)
    assert vitals.ailment().startswith("etcd has been silent for")
    etcd.away = False
    await asyncio.sleep(1)
    assert vitals.ailment() == ""
    await end(*tasks)
