"""Tests that nodes keep the objects from ``cilia apply`` until an empty etcd has them again."""

import asyncio
import json

import pytest

from cilia.abi import maps
from cilia.contracts.ids import NodeName
from cilia.contracts.loadbalancer import ApplyServices, DeleteServices, MarkBackend
from cilia.contracts.messages import Empty, Revised
from cilia.contracts.policies import ApplyPolicies
from cilia.contracts.recovery import SkipSources
from cilia.contracts.replicas import ReplicaStatus
from cilia.contracts.secrets import ApplySecret, Secret, SecretChanged
from cilia.contracts.services import BackendState
from cilia.store.replica.marks import Step
from tests.cluster.test_faults import WEB
from tests.simulation.test_recovery import COMPONENTS, NODES, SETTLE_SECONDS, Scene, play
from tests.unit.loadbalancer.world import pool, service

PORTS = {"web": 80, "bank": 443}
ENFORCEMENT = {"apiVersion": "cilia.io/v1", "kind": "CiliaEnforcement", "metadata": {"name": "cluster"}}


async def store(scene: Scene, *documents) -> None:
    for each in documents:
        await scene.ask("loadbalancer", "apply", ApplyServices(json.dumps(each)), Revised)
    await asyncio.sleep(5)


async def expose(scene: Scene, *names: str) -> None:
    await store(scene, *(service(name, port=PORTS[name], backends=[{"address": "192.0.2.9"}]) for name in names))


async def reasons(scene: Scene) -> dict[str, str]:
    return dict((await scene.ask("ipam", "status", Empty(), ReplicaStatus)).awaited)


def served(scene: Scene) -> set[int]:
    return {key.port for key, _ in scene.cluster.nodes[NodeName("node1")].objects.map(maps.FRONTENDS).items()} - {0}


@pytest.mark.parametrize("restarted", [(), COMPONENTS, (*COMPONENTS, *NODES)])
def test_nodes_keep_all_services_until_the_last_one_is_applied_again(tmp_path, restarted):
    async def scenario(scene: Scene) -> None:
        await expose(scene, "web", "bank")
        await scene.restart(restarted, scene.acts.wipe)
        assert "Service (2 of 2)" in (await reasons(scene))["applied-services"]
        await expose(scene, "bank")
        await asyncio.sleep(SETTLE_SECONDS)
        assert "Service (1 of 2)" in (await reasons(scene))["applied-services"]
        assert (served(scene), await scene.histories()) == ({80, 443}, {0})
        await expose(scene, "web")
        assert (served(scene), await scene.awaited(), await scene.histories()) == ({80, 443}, set(), {1})

    play(tmp_path, scenario)


def test_skipping_drops_only_what_is_missing_and_is_not_awaited_again(tmp_path):
    async def scenario(scene: Scene) -> None:
        await expose(scene, "web", "bank")
        await scene.restart((), scene.acts.wipe)
        await expose(scene, "bank")
        await scene.ask("ipam", "skip", SkipSources(("applied-services",)), Empty)
        await asyncio.sleep(SETTLE_SECONDS)
        assert served(scene) == {443}
        await scene.restart(COMPONENTS, scene.acts.wipe)
        assert "Service (1 of 1)" in (await reasons(scene))["applied-services"]

    play(tmp_path, scenario)


def test_second_loss_during_the_wait_forgets_no_service(tmp_path):
    async def scenario(scene: Scene) -> None:
        await expose(scene, "web", "bank")
        await scene.restart((), scene.acts.wipe)
        await expose(scene, "bank")
        for node in NODES:
            await scene.acts.kill(node)
        await scene.restart((), scene.acts.wipe)
        assert "Service (2 of 2)" in (await reasons(scene))["applied-services"]

    play(tmp_path, scenario)


def test_each_applied_kind_is_awaited_under_its_source(tmp_path):
    async def scenario(scene: Scene) -> None:
        async def apply_all() -> None:
            await expose(scene, "web")
            await store(scene, pool())
            await scene.ask(
                "loadbalancer", "mark", MarkBackend("shop/web", "192.0.2.9", BackendState.MAINTENANCE), Revised
            )
            await scene.ask("policy", "apply", ApplyPolicies(WEB), Revised)
            await scene.ask("policy", "secret-apply", ApplySecret(Secret("shop/token", {"value": b"x"})), SecretChanged)
            await asyncio.sleep(5)

        setting = ApplyPolicies(json.dumps(ENFORCEMENT | {"spec": {"mode": "always"}}))
        await scene.ask("policy", "apply", setting, Revised)
        await apply_all()
        await scene.restart(COMPONENTS, scene.acts.wipe)
        assert {source: text.split(": ")[1].partition(";")[0] for source, text in (await reasons(scene)).items()} == {
            "applied": "CiliaEnforcement (1 of 1), CiliumNetworkPolicy (1 of 1)",
            "applied-secrets": "Secret (1 of 1)",
            "applied-services": "CiliumLoadBalancerIPPool (1 of 1), Service (1 of 1), backend override (1 of 1)",
        }
        await apply_all()
        assert await scene.awaited() == {"applied"}
        await scene.ask("policy", "apply", setting, Revised)
        await scene.wait_for_mark(Step.RELEASED)

    play(tmp_path, scenario)


def test_deleted_services_are_not_awaited(tmp_path):
    async def scenario(scene: Scene) -> None:
        await expose(scene, "web")
        await scene.ask("loadbalancer", "delete", DeleteServices(("Service/shop/web",)), Revised)
        await asyncio.sleep(2)
        await scene.restart(COMPONENTS, scene.acts.wipe)
        assert (await scene.awaited(), await scene.histories()) == (set(), {1})

    play(tmp_path, scenario)


def test_backup_ends_the_wait_even_if_it_lacks_a_service(tmp_path):
    async def scenario(scene: Scene) -> None:
        await expose(scene, "web")
        await scene.acts.backup()
        await expose(scene, "bank")
        await scene.restart(COMPONENTS, scene.acts.wipe)
        assert await scene.awaited() == {"applied-services"}
        await scene.restart(COMPONENTS, scene.acts.restore)
        assert (served(scene), await scene.awaited()) == ({80}, set())

    play(tmp_path, scenario)


def test_empty_etcd_is_no_backup_although_a_new_agent_uses_it_first(tmp_path):
    async def scenario(scene: Scene) -> None:
        await expose(scene, "web")
        await scene.ask("policy", "apply", ApplyPolicies(WEB), Revised)
        await asyncio.sleep(2)
        for node in NODES:
            await scene.acts.kill(node)
        await scene.restart(COMPONENTS, scene.acts.wipe)
        scene.cluster.add_agent(3)
        await asyncio.sleep(5)
        for node in NODES:
            await scene.acts.start(node)
        await asyncio.sleep(SETTLE_SECONDS)
        assert served(scene) == {80}
        assert {"applied", "applied-services"} <= await scene.awaited()

    play(tmp_path, scenario)
