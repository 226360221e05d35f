"""Tests the mesh component's export, requests and tables, with real etcd and NATS."""

import asyncio

import pytest

from cilia.contracts.keys import Keys
from cilia.contracts.mesh import CLUSTERS, Remote
from cilia.contracts.mesh_service import Connect, Counts, Disconnect, MeshReport
from cilia.contracts.messages import Empty
from cilia.contracts.services import BACKENDS, SERVICES
from cilia.contracts.tables import ONE_SHARD
from cilia.runtime.errors import Refused
from cilia.table.publisher import TablePublisher
from cilia.table.subscriber import TableSubscriber
from laboratory.programs.services import Harness
from laboratory.requests import ask
from laboratory.wait import wait_until
from tests.unit.agent.loops import running
from tests.unit.mesh.home import WEB, claims, endpoint, home, remote
from tests.unit.mesh.offers import GLOBAL, backend

HOME = {"membership", "pulse", "nodes/n1", "identities/65792", "identities/65793", "endpoints/n1/1", "endpoints/n1/2"}


async def exports(stage: Harness, names: set[str]) -> None:
    root = Keys(stage.cluster).export.root

    async def is_so() -> bool:
        return {each.key.removeprefix(root) for each in (await stage.kvstore.range(root))[0]} == names

    await wait_until(is_so)


async def test_clustermesh_export_follows_local_state_across_restarts(stage: Harness) -> None:
    keys = Keys(stage.cluster)
    await stage.kvstore.put_many(home(keys).items())
    services, backends = TablePublisher(stage.bus, SERVICES), TablePublisher(stage.bus, BACKENDS)
    services.reset({"shop/web": GLOBAL}, 1, 1)
    backends.reset(backend("10.1.1.1"), 1, 1)
    services.lead()
    backends.lead()
    async with (
        running(*services.loops().values(), *backends.loops().values()),
        stage.inside("mesh", "a", pulse_seconds="0.05"),
    ):
        await exports(stage, HOME | {"backends/shop/web/10.1.1.1"})
        backends.commit(2, backend("10.1.1.3"), backend("10.1.1.1"))
        await exports(stage, HOME | {"backends/shop/web/10.1.1.3"})
        report = await ask(stage.bus, "mesh", "survey", Empty(), MeshReport)
        assert report == MeshReport(claims(stage.cluster, 1), (stage.etcd.address,), Counts(1, 2, 2, 1), ())
    await stage.kvstore.delete(keys.endpoints + "n1/1")
    await stage.kvstore.delete(keys.export.pulse)
    await stage.kvstore.put_many((f"{keys.endpoints}n1/{number}", endpoint(number, WEB)) for number in range(3, 400))
    async with stage.inside("mesh", "b", pulse_seconds="0.05"):
        pods = {f"endpoints/n1/{number}" for number in range(3, 400)}
        await exports(stage, HOME - {"endpoints/n1/1"} | pods | {"backends/shop/web/10.1.1.3"})


async def test_only_one_of_concurrent_clusters_with_same_id_joins_mesh(stage: Harness) -> None:
    """Connecting a cluster whose ID is taken is refused, with the reason."""
    await stage.kvstore.put_many(home(Keys(stage.cluster)).items())
    table = TableSubscriber(stage.bus, CLUSTERS, [ONE_SHARD])

    async def connect(candidate: Remote) -> str:
        try:
            await ask(stage.bus, "mesh", "connect", Connect(candidate), Empty)
        except Refused as refused:
            return refused.problem.message
        return ""

    async with stage.inside("mesh", "a"), stage.inside("mesh", "b"), running(table.run):
        await ask(stage.bus, "mesh", "survey", Empty(), MeshReport)
        rivals = [remote(f"r{number}", 2, f"10.{number}.0.0/16") for number in range(2, 10)]
        answers = await asyncio.gather(*map(connect, rivals))
        winner = rivals[answers.index("")].membership.name
        assert sum(f"and {winner} both have ID 2" in each for each in answers) == len(rivals) - 1
        await wait_until(lambda: set(table.rows(ONE_SHARD)) == {stage.cluster, winner})
        await ask(stage.bus, "mesh", "disconnect", Disconnect(winner, 0), Empty)
        await wait_until(lambda: not table.rows(ONE_SHARD))
        with pytest.raises(Refused, match="not_found"):
            await ask(stage.bus, "mesh", "disconnect", Disconnect(winner), Empty)
