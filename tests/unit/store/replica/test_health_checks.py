"""Tests that a replica is healthy only while NATS and etcd respond, and reports which one
does not.
"""

import asyncio

from cilia.bus.rpc.stalls import StallDetector
from cilia.contracts.keys import Keys
from cilia.store.replica.mirror import Mirror
from cilia.store.replica.resources import MAX_SILENCE_SECONDS, HealthChecks
from tests.fakes.bus import Broker
from tests.fakes.clock import end, in_fake_time, now
from tests.fakes.etcd import FakeEtcd

KEYS = Keys("test")


@in_fake_time
async def test_replica_is_healthy_only_while_nats_and_etcd_respond() -> None:
    bus, etcd = Broker().bus(), FakeEtcd(now)
    mirror = Mirror(etcd, KEYS, "tests", clock=now)
    checks = HealthChecks(mirror, StallDetector(bus, now))
    assert checks.degraded_reason() == "etcd has not responded yet"

    async def follow() -> None:
        async for _ in mirror.follow((KEYS.nodes,)):
            pass

    tasks = [asyncio.create_task(follow()), asyncio.create_task(checks.run())]
    for _ in range(50):
        await asyncio.sleep(0.3)
        assert checks.degraded_reason() == ""
    bus.disconnect()
    await asyncio.sleep(2 * MAX_SILENCE_SECONDS)
    assert checks.degraded_reason().startswith("the bus has not answered for")
    bus.reconnect()
    await asyncio.sleep(1)
    assert checks.degraded_reason() == ""
    etcd.away = True
    await asyncio.sleep(2 * MAX_SILENCE_SECONDS)
    assert checks.degraded_reason().startswith("etcd has been silent for")
    etcd.away = False
    await asyncio.sleep(1)
    assert checks.degraded_reason() == ""
    await end(*tasks)
