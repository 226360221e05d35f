"""Tests that a rebuild waits for an admin if an acknowledged change was never saved."""

import asyncio

from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty, Revised
from cilia.contracts.policies import ApplyPolicies
from cilia.contracts.recovery import SkipSources
from cilia.contracts.saved_state import UNSAVED
from cilia.store.replica.saving import SaveWaiter
from cilia.store.replica.service import Replica
from laboratory.simulation.cluster import CLUSTER
from tests.cluster.test_faults import WEB
from tests.simulation.test_recovery import SETTLE_SECONDS, Scene, play


def test_nodes_keep_their_tables_after_a_rebuild_until_the_unsaved_change_is_skipped(tmp_path, monkeypatch):
    def wait_for_absent_manager(replica: Replica) -> SaveWaiter:
        resources = replica.resources
        return SaveWaiter(resources.etcd, Keys(CLUSTER), resources.service, resources.mirror.barrier)

    async def scenario(scene: Scene) -> None:
        await scene.acts.save()
        await scene.ask("policy", "apply", ApplyPolicies(WEB), Revised)
        await asyncio.sleep(0.1)
        await scene.acts.rebuild()
        await asyncio.sleep(2 * SETTLE_SECONDS)
        (source,) = await scene.awaited()
        assert source.startswith(UNSAVED)
        assert await scene.histories() == {0}
        await scene.ask("ipam", "skip", SkipSources((source,)), Empty)
        await asyncio.sleep(SETTLE_SECONDS)
        assert 0 not in await scene.histories()

    monkeypatch.setattr(Replica, "_save_waiter", wait_for_absent_manager)
    play(tmp_path, scenario)
