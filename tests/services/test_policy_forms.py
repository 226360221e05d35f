"""Policy replicas use the shared form only while all readers understand it."""

import asyncio

from cilia.client.session import Session
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.replicas import REPLICA_STATUS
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
    assert all(each.can_share_rules for each in replicas)  # replicas of 0.4 require it


async def test_reader_that_cannot_combine_rules_makes_the_cluster_flat(stage, monkeypatch):
    monkeypatch.setattr(form, "CHECK_SECONDS", 0.05)
    await stage.kvstore.put(Keys(stage.cluster).identity(300), b"k8s:app=web;k8s:io.kubernetes.pod.namespace=x;")
    agent, reader = ResolvedPolicy(stage.bus, ["300"]), TableSubscriber(stage.bus, RESOLVED, ["300"])

    async with (
        asyncio.timeout(30),
        stage.inside("policy", "a", shared_form_identities="0"),
        stage.inside("policy", "b", shared_form_identities="0"),
        running(agent.run),
    ):
        await agent.wait_until(lambda: agent.rows(SHARED) and agent.rows("300"))
        combined = dict(agent.rows("300"))
        async with running(reader.run):
            assert (await anext(reader.changes()))[0].upserts == combined
        await agent.wait_until(lambda: not agent.rows(SHARED))
        await wait_for_warning(stage, "(flat form), because the client 'test.")
