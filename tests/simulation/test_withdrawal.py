"""Tests which replicas serve requests while some or all of them cannot reach etcd."""

import asyncio

import pytest

from cilia.contracts.policies import NamePolicies, PoliciesNamed
from laboratory.simulation.cluster import KVSTORE
from tests.simulation.test_recovery import SETTLE_SECONDS, Scene, play

COMPONENTS = ("identity", "policy")


async def add_standbys(scene: Scene) -> None:
    for component in COMPONENTS:
        scene.cluster.add_service(component, 2)
    await asyncio.sleep(SETTLE_SECONDS)


async def start_pods_without_retries(scene: Scene, prefix: str) -> None:
    clock, names = asyncio.get_running_loop().time, {f"{prefix}-{number}" for number in range(6)}
    for name in sorted(names):
        began = clock()
        await scene.acts.pod("node1", name, name)
        assert clock() - began < 1
    assert names <= scene.stored_pods()


@pytest.mark.parametrize(("cut_off", "other"), [(1, 2), (2, 1)], ids=["leader", "standby"])
def test_replica_takes_no_requests_while_only_the_other_reaches_etcd(tmp_path, cut_off, other):
    async def scenario(scene: Scene) -> None:
        await add_standbys(scene)
        for component in COMPONENTS:
            await scene.acts.cut(KVSTORE, f"{component}-{cut_off}")
        await asyncio.sleep(2 * SETTLE_SECONDS)
        await start_pods_without_retries(scene, "during")
        for component in COMPONENTS:
            await scene.acts.heal(KVSTORE, f"{component}-{cut_off}")
            await scene.acts.kill(f"{component}-{other}")
        await asyncio.sleep(10)
        await start_pods_without_retries(scene, "after")

    play(tmp_path, scenario)


def test_withdrawn_replica_serves_from_memory_when_no_replica_reaches_etcd(tmp_path):
    async def scenario(scene: Scene) -> None:
        async def read() -> None:
            assert await scene.ask("policy", "names", NamePolicies(()), PoliciesNamed)

        await add_standbys(scene)
        await scene.acts.cut(KVSTORE, "policy-2")
        await asyncio.sleep(SETTLE_SECONDS)
        await scene.acts.kill(KVSTORE)
        for _ in range(SETTLE_SECONDS):
            await read()
            await asyncio.sleep(1)
        await scene.acts.kill("policy-1")
        await asyncio.sleep(1)
        await read()

    play(tmp_path, scenario)
