"""Tests that a request that timed out while a replica hung writes nothing when the
replica resumes.
"""

import asyncio
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec
import pytest

from cilia.bus.rpc.calls import serve
from cilia.contracts.identity_service import AllocatePrefixes, Published, PublishEndpoint
from cilia.contracts.ids import EndpointId, Incarnation, NodeName, Revision
from cilia.contracts.ids import Identity as Number
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Revised
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.contracts.tables import Endpoint, PolicyObject
from cilia.runtime.errors import Unavailable
from laboratory.programs.services import Harness
from laboratory.requests import address_of, ask, publish, register

N1 = NodeName("n1")
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: db, namespace: shop}
spec: {endpointSelector: {matchLabels: {app: db}}, ingress: [%s]}
"""
ALLOW, DENY = POLICY % "{fromCIDR: [192.0.2.0/24]}", POLICY % "{}"


@contextmanager
def frozen(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


async def try_publishing(stage: Harness, incarnation: Incarnation) -> None:
    row = Endpoint(N1, EndpointId(7), Number(0), address_of("n1", 7))
    request = PublishEndpoint(row, ("app=late",), incarnation)
    with pytest.raises(Unavailable):
        await stage.bus.request(stage.bus.subjects.request("identity", "publish"), request, Published, timeout=1.0)


async def test_timed_out_request_is_not_executed_when_replica_resumes(stage: Harness) -> None:
    async with stage.inside("ipam"), stage.service("identity") as identity:
        incarnation = (await register(stage.bus, "n1")).incarnation
        await publish(stage.bus, "n1", 1, incarnation, "app=web")
        with frozen(identity.process.pid):
            for _ in range(3):
                await try_publishing(stage, incarnation)
        await publish(stage.bus, "n1", 2, incarnation, "app=web")  # answered only after what came before
        await asyncio.sleep(0.5)
        assert await stage.endpoints() == {"n1/1", "n1/2"}


async def test_timed_out_allow_policy_request_does_not_overwrite_later_deny_policy(stage: Harness) -> None:
    """The replica hangs after it has read what is stored, and before it writes: while it asks for
    the identities of a prefix.
    """
    reached, go_on = asyncio.Event(), asyncio.Event()

    async def reserve(_: AllocatePrefixes) -> Revised:
        reached.set()
        await go_on.wait()
        return Revised(Revision(0))

    async def stored() -> str:
        records, _ = await stage.kvstore.range(Keys(stage.cluster).policies)
        return "".join(msgspec.json.decode(record.value, type=PolicyObject).document for record in records)

    identity = asyncio.create_task(serve(stage.bus, "identity", {"prefixes": (AllocatePrefixes, reserve)}))
    async with stage.service("policy", "a") as late:
        apply = stage.bus.subjects.request("policy", "apply")
        while not reached.is_set():  # until it is up
            asking = asyncio.create_task(stage.bus.request(apply, ApplyPolicies(ALLOW), PoliciesChanged, timeout=2.0))
            await asyncio.wait((asking, asyncio.ensure_future(reached.wait())), return_when=asyncio.FIRST_COMPLETED)
        with frozen(late.process.pid):
            go_on.set()
            with pytest.raises(Unavailable):
                await asking
            async with stage.inside("policy", "b"):
                await ask(stage.bus, "policy", "apply", ApplyPolicies(DENY), PoliciesChanged)
        denied = await stored()
        await ask(stage.bus, "policy", "apply", ApplyPolicies(DENY.replace("db", "other")), PoliciesChanged)
        await asyncio.sleep(0.5)
        assert denied in await stored()
        assert "192.0.2.0/24" not in await stored()
    identity.cancel()
    await asyncio.gather(identity, return_exceptions=True)
