"""Policy replicas use the shared form only while all replicas and readers understand it."""

import asyncio

from cilia.bus.rpc.calls import serve_alone
from cilia.client.session import Session
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.replicas import REPLICA_STATUS, ReplicaStatus
from cilia.contracts.tables import RESOLVED
from cilia.table.subscriber import TableSubscriber
from services.agent.core.node.cuts import SHARED
from services.agent.core.node.resolved import ResolvedPolicy
from services.policy.resolution import form
from tests.unit.agent.loops import running


async def wait_for_warning(stage, text):
    session = Session(stage.bus, "")
    replicas = []
    while not any(text in warning for each in replicas for warning in each.warnings):
        replicas = await session.call_replicas(REPLICA_STATUS.of("policy"), Empty())


async def test_older_replica_and_older_reader_each_make_the_cluster_flat(stage, monkeypatch):
    for name, seconds in {"CHECK_SECONDS": 0.05, "START_SECONDS": 0.0, "RESPONSE_SECONDS": 0.6}.items():
        monkeypatch.setattr(form, name, seconds)
    await stage.kvstore.put(Keys(stage.cluster).identity(300), b"k8s:app=web;k8s:io.kubernetes.pod.namespace=x;")
    agent, reader = ResolvedPolicy(stage.bus, ["300"]), TableSubscriber(stage.bus, RESOLVED, ["300"])

    async def old_status(_):
        return ReplicaStatus("old", leading=False)

    async with (
        asyncio.timeout(30),
        stage.inside("policy", "a", shared_form_identities="0"),
        stage.inside("policy", "b", shared_form_identities="0"),
        running(agent.run),
    ):
        await agent.wait_until(lambda: agent.rows(SHARED))
        async with running(lambda: serve_alone(stage.bus, "policy", REPLICA_STATUS.handled_by(old_status))):
            await agent.wait_until(lambda: not agent.rows(SHARED))
            await wait_for_warning(stage, "the policy replica old runs an older release")
        await agent.wait_until(lambda: agent.rows(SHARED) and agent.rows("300"))
        combined = dict(agent.rows("300"))
        async with running(reader.run):
            assert (await anext(reader.changes()))[0].upserts == combined
        await agent.wait_until(lambda: not agent.rows(SHARED))
        await wait_for_warning(stage, "(flat form), because the client 'test.")
