"""Tests list and watch, and the Python client, against real components, etcd and NATS."""

import asyncio
import json
from contextlib import AsyncExitStack, aclosing

import pytest
from msgspec.json import encode

from cilia.client.api import BadInput, NotEnforced, Refused, connect
from cilia.client.session import Session
from cilia.contracts import watches
from cilia.contracts.identity_service import IDENTITY_WITHDRAW, WithdrawEndpoint
from cilia.contracts.labels import NAMESPACE
from cilia.contracts.messages import Empty
from cilia.contracts.realisation import Acknowledgement
from cilia.contracts.replicas import REPLICA_STATUS
from cilia.contracts.watches import WATCH_NODES, WATCH_PODS, Watch
from laboratory.balancing import manifests
from laboratory.requests import address_of, ask, publish, register
from tests.services.test_permissions import POLICY
from tests.services.test_permissions import secure as secure

SHOP = f"k8s:{NAMESPACE}=shop"
POOL = "{apiVersion: cilium.io/v2, kind: CiliumLoadBalancerIPPool, metadata: {name: p}, spec: {blocks: [{cidr: 10.9.0.0/28}]}}"


async def watch_until(client, call, holds, **filters):
    found = {}
    async with asyncio.timeout(30), aclosing(client.watch(call, **filters)) as updates:
        async for update in updates:
            update.apply_to(found)
            if not update.more and holds([*found.values()]):
                break
    return [*found.values()]


async def test_observer_watches_every_kind_that_an_admin_applies(secure, monkeypatch):
    variables = {"NATS_URLS": secure.stage.nats.url, "TLS": str(secure.pki.path / "observer.eve"), "CLUSTER": "test"}
    for name, value in variables.items():
        monkeypatch.setenv(f"CILIA_{name}", value)
    async with connect() as eve, connect(tls=secure.pki.path / "admin.ann") as ann, secure.connected("agent.n1") as n1:
        assert await ann.list(watches.WATCH_POLICIES) == await ann.list(watches.WATCH_SERVICES) == {}
        others = f"{json.dumps(manifests.service())}\n---\n{POOL}"
        with pytest.raises(BadInput, match="Deployment"):
            await ann.apply(f"{POLICY}\n---\nkind: Deployment")
        with pytest.raises(BadInput, match="dry run"):
            await ann.wait(await ann.apply(others, dry_run=True))
        applied = await ann.apply(f"{POLICY}\n---\n{others}", namespace="shop")
        assert [each.action for each in applied.changes] == ["created"] * 3
        await ann.wait(applied)
        (policy,) = await watch_until(eve, watches.WATCH_POLICIES, len, namespace="shop")
        assert (policy.author, policy.document["metadata"]["name"]) == ("ann", "web")
        (service,) = await watch_until(eve, watches.WATCH_SERVICES, len, name="web")
        assert (service.key, service.ports[0].protocol, service.conditions) == ("shop/web", "TCP", ("no backends",))
        (pool,) = await watch_until(eve, watches.WATCH_OBJECT_CONDITIONS, len)
        assert (pool.key, bool(pool.conditions)) == ("CiliumLoadBalancerIPPool//p", True)
        (state,) = await watch_until(eve, watches.WATCH_POLICY_CONDITIONS, len)
        assert state.conditions == ("selects nobody",)

        await publish(n1, "n1", 1, (await register(n1, "n1")).incarnation, "app=web", SHOP)
        (pod,) = await watch_until(eve, WATCH_PODS, len, labels="app=web", node="n1")
        (identity,) = await watch_until(eve, watches.WATCH_IDENTITIES, len, labels="app=web")
        assert (pod.ipv4, pod.identity, pod.labels) == (address_of("n1", 1), identity.identity, identity.labels)
        assert [*await eve.list(WATCH_NODES)] == ["n1"]
        applied = await ann.apply(POLICY.replace("ingress", "egress"), namespace="shop")
        with pytest.raises(NotEnforced, match="n1 is late"):
            await ann.wait(applied, timeout=0)
        await n1.publish(
            n1.subjects.ack("n1"), encode(Acknowledgement("n1", {pod.identity: applied.policies.revision}, 1, 1))
        )
        await ann.wait(applied)
        await watch_until(eve, watches.WATCH_POLICY_CONDITIONS, lambda found: not found[0].conditions)
        assert secure.violations() == []
        with pytest.raises(Refused, match="cannot filter by namespace, only by name, labels"):
            await eve.list(WATCH_NODES, namespace="shop")


async def test_cursor_resumes_at_the_next_leader_without_a_new_list(stage):
    async def read(cursor=""):
        return await ask(stage.bus, "identity", "watch-pods", Watch(cursor=cursor, labels="app=web"), WATCH_PODS.reply)

    async with stage.inside("ipam"), AsyncExitStack() as first:
        await first.enter_async_context(stage.inside("identity", "a"))
        node = await register(stage.bus, "n1")
        await read()
        async with stage.inside("identity", "b"):
            session = Session(stage.bus, stage.cluster)
            while [each.ailment for each in await session.call_replicas(REPLICA_STATUS.of("identity"), Empty())] != [
                "",
                "",
            ]:
                pass
            for number in (1, 2):
                await publish(stage.bus, "n1", number, node.incarnation, "app=web", SHOP)
            while len((update := await read()).items) < 2:
                pass
            await stage.bus.call(IDENTITY_WITHDRAW, WithdrawEndpoint("n1", 1))
            await publish(stage.bus, "n1", 2, node.incarnation, "app=db", SHOP)
            await publish(stage.bus, "n1", 3, node.incarnation, "app=web", SHOP)
            await first.aclose()
            update = await read(update.cursor)
            assert (update.reset, update.deleted, [each.id for each in update.items]) == ("", ("n1/1", "n1/2"), [3])
