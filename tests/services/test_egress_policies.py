"""Egress gateway policies from the request to the agents' subscription, with real etcd and NATS."""

import asyncio
import json
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest
from msgspec.json import encode

from cilia.bus.rpc.calls import serve_node
from cilia.contracts.egress import PortExhaustion, ServedGroup
from cilia.contracts.keys import Keys
from cilia.contracts.loadbalancer import ApplyServices, DeleteServices, ServicesChanged
from cilia.contracts.messages import Empty
from cilia.contracts.realisation import Realised, WaitRealised
from cilia.contracts.recovery import APPLIED_EGRESS
from cilia.contracts.replicas import ReplicaStatus
from cilia.contracts.tables import Node
from cilia.runtime.errors import Refused
from cilia.store.replica.marks import Marks
from laboratory.command_line import cilia
from laboratory.requests import ask
from laboratory.wait import wait_until, wait_while
from services.agent.features.egress.policies import EgressPolicies
from services.loadbalancer.egress import checks
from tests.fakes.clock import end
from tests.unit.model.egress.objects import KIND, manifest

KEY = f"{KIND}//partner"


@pytest.fixture(autouse=True)
def _fast(monkeypatch):
    monkeypatch.setattr("services.loadbalancer.requests.require_known_kinds", AsyncMock())
    for name in ("ROUND_SECONDS", "POLL_SECONDS", "GRACE_SECONDS"):
        monkeypatch.setattr(checks, name, 0.03)


async def join(stage, name, *, is_on=True):
    row = Node(name, f"192.168.0.{name[1]}", labels=("role=gateway",), has_egress_gateway=is_on)
    await stage.kvstore.put(Keys(stage.cluster).node(name), encode(row))


@asynccontextmanager
async def agent(stage, name, served=None):
    """Run the subscription of a node that reports ``served`` for every group."""
    await join(stage, name)
    (directory := stage.directory / name).mkdir(exist_ok=True)
    own = EgressPolicies(stage.bus, name, str(directory))

    def add_served(report):
        groups = (group.id for each in own.policies.values() for group in each.groups)
        report.served.update(dict.fromkeys(groups, served or ServedGroup()))

    own.reporting.subscribe(add_served)
    loops = (serve_node(stage.bus, name, own.calls()), *(loop() for loop in own.loops().values()))
    tasks = [*map(asyncio.create_task, loops)]
    try:
        yield own
    finally:
        await end(*tasks)


async def apply(stage, body):
    return await ask(stage.bus, "loadbalancer", "apply", ApplyServices(json.dumps(body)), ServicesChanged)


async def wait(stage, seconds=20.0):
    return await ask(stage.bus, "loadbalancer", "wait", WaitRealised(0, seconds, (KEY,)), Realised)


async def waits_for(stage, text):
    realised = await wait(stage, 0.3)
    assert not realised.complete
    return text in "".join(realised.reasons)


async def warns(stage, text):
    return any(
        text in each for each in (await ask(stage.bus, "loadbalancer", "status", Empty(), ReplicaStatus)).warnings
    )


async def is_source(stage):
    keys = Keys(stage.cluster)
    return APPLIED_EGRESS in Marks(keys, (await stage.kvstore.range(keys.histories))[0]).sources


async def test_wait_and_status_follow_the_gateways(stage):
    async with stage.inside("loadbalancer", egress_gateway="true"):
        assert "no node matches" in (await apply(stage, manifest())).warnings[0]
        await wait_until(lambda: is_source(stage))
        async with agent(stage, "n1", ServedGroup(problem="no device has 192.0.2.7")) as first:
            for check in (waits_for, warns):
                await wait_until(lambda check=check: check(stage, "no gateway that works: n1: no device"))
            await join(stage, "n2", is_on=False)
            await wait_until(lambda: waits_for(stage, "n2: the agent lacks the setting"))
            await wait_until(lambda: warns(stage, "not enforced on n2"))
            async with agent(stage, "n2", ServedGroup(exhausted=(PortExhaustion("192.0.2.7", "192.0.2.9:80/TCP"),))):
                realised = await wait(stage)
                assert (realised.complete, [each.node for each in realised.nodes]) == (True, ["n1", "n2"])
                await wait_until(lambda: warns(stage, "no standby gateway: n1: no device"))
                assert await warns(stage, "exhausted from 192.0.2.7 to 192.0.2.9:80/TCP on n2")
            target = "--nats", stage.nats.url, "--cluster", stage.cluster
            assert "egressIP: 192.0.2.7" in (await asyncio.to_thread(cilia, *target, "get", "cegp", "partner")).stdout
            await join(stage, "n2", is_on=False)
            await ask(stage.bus, "loadbalancer", "delete", DeleteServices((KEY,)), ServicesChanged)
            assert (await wait(stage)).complete
            assert not first.policies
            assert not await warns(stage, KIND)
            await wait_while(lambda: is_source(stage))


async def test_component_without_the_setting_refuses_policies_but_blocks_no_agent(stage):
    async with stage.inside("loadbalancer"):
        with pytest.raises(Refused, match="needs the setting egress_gateway"):
            await apply(stage, manifest())
        async with agent(stage, "n1") as own:
            await wait_until(lambda: own.is_complete)


async def test_agent_keeps_an_unreadable_policy_even_across_its_restart(stage):
    async with stage.inside("loadbalancer", egress_gateway="true"):
        await apply(stage, manifest())
        async with agent(stage, "n1") as own:
            assert (await wait(stage)).complete
            before = own.policies["partner"]
            await stage.kvstore.put(Keys(stage.cluster).stored_object("loadbalancer", KEY), b"damaged")
            await wait_until(lambda: warns(stage, "partner cannot be read"))
        async with agent(stage, "n1") as own:
            assert (own.is_known, own.is_complete) == (True, False)
            await wait_until(lambda: own.is_complete)
            assert own.policies == {"partner": before}
        async with agent(stage, "n2") as new:
            await wait_until(lambda: "partner cannot be read" in "".join(new.warnings()))
            assert not new.is_known
            await apply(stage, manifest())
            await wait_until(lambda: new.is_complete)
