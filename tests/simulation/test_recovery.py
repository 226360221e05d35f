"""Tests when agents get the tables of a new history, after etcd has lost data."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from unittest.mock import AsyncMock

import msgspec
import pytest

from cilia.bus import Bus, connect_bus
from cilia.contracts.agent import AgentStatus, LocalEndpoints
from cilia.contracts.ids import NodeName, Revision, history_of
from cilia.contracts.ipam import DrainNode
from cilia.contracts.loadbalancer import ApplyServices
from cilia.contracts.messages import Empty, Revised
from cilia.contracts.policies import ApplyPolicies, PolicyFile, SyncPolicies
from cilia.contracts.realisation import Realised, WaitRealised
from cilia.contracts.recovery import SkipSources
from cilia.contracts.replicas import ReplicaStatus
from cilia.contracts.tables import Endpoint
from cilia.store.replica.config import ReplicaConfig
from cilia.store.replica.marks import Step, mark_key
from cilia.store.replica.witnesses import Witnesses
from laboratory.simulation.cluster import BUS, CLUSTER, KVSTORE, NATS, Cluster
from laboratory.simulation.world.acts import Acts
from laboratory.simulation.world.model import Model
from laboratory.simulation.world.rows import KEYS
from tests.cluster.test_faults import WEB
from tests.unit.model.egress.objects import manifest

COMPONENTS = ("ipam-1", "identity-1", "policy-1", "loadbalancer-1")
NODES = ("node1", "node2")
SETTLE_SECONDS = 20


class Scene:
    """Two nodes with a pod each. ``acts.restore`` gives an empty etcd unless a backup was taken."""

    def __init__(self, cluster: Cluster, bus: Bus) -> None:
        self.cluster, self.acts, self._bus = cluster, Acts(cluster, Model(), bus), bus

    async def ask(self, service, call, request, reply):
        return await self._bus.request(self._bus.subjects.request(service, call), request, reply)

    async def ask_node(self, node, call, reply):
        return await self._bus.request(self._bus.subjects.node(NodeName(node), call), Empty(), reply)

    async def sync(self, **fields) -> None:
        request = SyncPolicies("git", (PolicyFile("web.yaml", WEB),), **{"is_watching": True} | fields)
        await self.ask("policy", "sync", request, Revised)
        await asyncio.sleep(2)

    async def restart(self, names, between: Callable[[], Awaitable[None]]) -> None:
        for name in names:
            await self.acts.kill(name)
        await between()
        for name in names:
            await self.acts.start(name)
        await asyncio.sleep(SETTLE_SECONDS)

    async def back_up_and_freeze_standby(self, service: str) -> None:
        self.cluster.add_service(service, 2)
        await asyncio.sleep(4)
        await self.acts.backup()
        await self.sync(is_watching=False)
        await self.acts.freeze(f"{service}-2")

    async def awaited(self) -> set[str]:
        return set((await self.ask("ipam", "status", Empty(), ReplicaStatus)).awaited)

    async def histories(self) -> set[int]:
        """Return the histories from which node1 has its policy, routes and prefixes."""
        tables = (await self.ask_node("node1", "status", AgentStatus)).tables
        return {history_of(each.sequence) for each in tables if each.name in ("resolved", "nodes", "prefixes")}

    async def identities(self) -> dict[str, int]:
        lists = [await self.ask_node(node, "endpoint-list", LocalEndpoints) for node in NODES]
        return {each.name: each.identity for some in lists for each in some.endpoints}

    def stored_pods(self) -> set[str]:
        rows = (row for key, row in self.cluster.keys().items() if key.startswith(KEYS.endpoints))
        return {msgspec.json.decode(row, type=Endpoint).name for row in rows}

    def has_mark(self, service: str, step: Step, name: str = "") -> bool:
        stored = self.cluster.keys()
        return mark_key(KEYS, service, step, name) in stored

    async def wait_for_mark(self, step: Step) -> None:
        for _ in range(3000 * SETTLE_SECONDS):
            if self.has_mark("ipam", step):
                return
            await asyncio.sleep(0.001)
        pytest.fail(f"the recovery has not reached the step {step}")


def play(directory: Path, scenario: Callable[[Scene], Awaitable[None]]) -> None:
    cluster = Cluster(1, directory)

    async def run() -> None:
        cluster.add_servers()
        async with connect_bus(NATS, cluster=CLUSTER, name="world") as bus:
            scene = Scene(cluster, bus)
            for name in COMPONENTS:
                cluster.add_service(name.removesuffix("-1"), 1)
            for number in (1, 2):
                cluster.add_agent(number)
            await asyncio.sleep(4)
            for node in NODES:
                await scene.acts.pod(node, f"on-{node}", node)
            await asyncio.sleep(2)
            await scenario(scene)
        assert not cluster.ended

    cluster.run(run())


@pytest.mark.parametrize(
    ("loss", "restarted"),
    [
        ("disk", ()),
        ("keys", ()),
        ("disk", ("identity-1",)),
        ("disk", (*COMPONENTS, *NODES)),
        ("last change", COMPONENTS),
    ],
)
def test_agents_keep_state_after_etcd_loss_until_policy_directory_resyncs(tmp_path, loss, restarted):
    async def scenario(scene: Scene) -> None:
        if loss == "last change":
            await scene.acts.backup()
        await scene.sync()
        before = await scene.identities()
        await scene.restart(restarted, scene.acts.empty if loss == "keys" else scene.acts.restore)
        await scene.sync(keep=("broken.yaml",))
        await scene.acts.pod("node1", "too-early", "node1")
        assert (await scene.awaited(), await scene.histories()) == ({"directory/git"}, {0})
        for service in ("policy", "loadbalancer"):
            assert not (await scene.ask(service, "wait", WaitRealised(Revision(0), 0.5), Realised)).complete
        await scene.sync()
        await asyncio.sleep(SETTLE_SECONDS)
        assert (await scene.awaited(), await scene.histories()) == (set(), {1})
        assert await scene.identities() == before

    play(tmp_path, scenario)


def test_recovery_from_repeated_etcd_loss_waits_for_down_agent_until_skipped(tmp_path):
    async def scenario(scene: Scene) -> None:
        await scene.sync(is_watching=False)
        await scene.acts.kill("node2")
        for restarted in (COMPONENTS, ()):
            await scene.restart(restarted, scene.acts.restore)
            assert (await scene.awaited(), await scene.histories()) == ({"node/node2", "applied"}, {0})
        await scene.ask("ipam", "skip", SkipSources(("node/node2", "applied")), Empty)
        await asyncio.sleep(SETTLE_SECONDS)
        assert await scene.histories() == {2}

    play(tmp_path, scenario)


@pytest.mark.parametrize("restarted", [(), COMPONENTS])
def test_manually_applied_policy_survives_etcd_wipe_but_not_backup_restore(tmp_path, restarted):
    async def scenario(scene: Scene) -> None:
        async def apply() -> None:
            await scene.ask("policy", "apply", ApplyPolicies(WEB), Revised)
            await asyncio.sleep(SETTLE_SECONDS)

        await scene.acts.backup()
        await apply()
        await scene.restart(restarted, scene.acts.wipe)
        assert (await scene.awaited(), await scene.histories()) == ({"applied"}, {0})
        await apply()
        assert (await scene.awaited(), await scene.histories()) == (set(), {1})
        await scene.restart(restarted, scene.acts.restore)
        assert (await scene.awaited(), await scene.histories()) == (set(), {2})

    play(tmp_path, scenario)


def test_empty_etcd_waits_for_applied_egress_gateway_policies(tmp_path, monkeypatch):
    async def scenario(scene: Scene) -> None:
        async def apply() -> None:
            await scene.ask("loadbalancer", "apply", ApplyServices(json.dumps(manifest())), Revised)
            await asyncio.sleep(SETTLE_SECONDS)

        await scene.acts.backup()
        await apply()
        await scene.restart((), scene.acts.wipe)
        assert (await scene.awaited(), await scene.histories()) == ({"applied-egress"}, {0})
        await apply()
        assert (await scene.awaited(), await scene.histories()) == (set(), {1})
        await scene.restart(COMPONENTS, scene.acts.restore)
        assert (await scene.awaited(), await scene.histories()) == (set(), {2})

    monkeypatch.setattr("services.loadbalancer.requests.require_enabled", lambda *_: None)
    play(tmp_path, scenario)


def test_restart_without_etcd_data_loss_starts_no_recovery(tmp_path):
    async def scenario(scene: Scene) -> None:
        async def crash_loop() -> None:
            for _ in range(10):
                await scene.acts.start("ipam-1")
                await asyncio.sleep(0.5)
                await scene.acts.kill("ipam-1")

        await scene.sync()
        await scene.restart(("ipam-1",), lambda: asyncio.sleep(0))
        await scene.restart((*COMPONENTS, *NODES), crash_loop)
        await scene.acts.pod("node1", "new", "new")
        assert "new" in await scene.identities()
        assert await scene.histories() == {0}

    play(tmp_path, scenario)


@pytest.mark.parametrize(("after_history", "history"), [("", 20), ("0", 11)])
def test_rebuild_ends_without_absent_node_which_rejoins_in_the_same_history(tmp_path, after_history, history):
    async def scenario(scene: Scene) -> None:
        async def stragglers() -> tuple[str, ...]:
            return tuple((await scene.ask("policy", "wait", WaitRealised(Revision(0), 1), Realised)).stragglers)

        await scene.sync()
        await scene.ask("ipam", "drain", DrainNode(NodeName("node2"), draining=True), Revised)
        await scene.acts.save()
        before = await scene.identities()
        await scene.acts.rebuild()
        await asyncio.sleep(8)
        assert await scene.histories() == {10}
        await scene.acts.kill("node2")
        await scene.acts.rebuild(after_history)
        await asyncio.sleep(SETTLE_SECONDS + 10)
        assert (await scene.awaited(), await scene.histories(), await stragglers()) == (set(), {history}, ("node2",))
        await scene.acts.pod("node1", "new", "node1")
        await scene.acts.start("node2")
        await asyncio.sleep(5)
        await scene.acts.pod("node2", "refused-by-the-drain", "node1")
        assert (await scene.histories(), await stragglers()) == ({history}, ())
        assert await scene.identities() == before | {"new": before["on-node1"]}

    play(tmp_path, scenario)


@pytest.mark.parametrize("has_missed_a_restore", [True, False])
def test_frozen_replica_does_not_write_its_outdated_rows_back(tmp_path, has_missed_a_restore):
    async def scenario(scene: Scene) -> None:
        acts = scene.acts
        await scene.back_up_and_freeze_standby("ipam")
        if has_missed_a_restore:
            await scene.restart((), acts.restore)
        else:
            await scene.restart((KVSTORE,), lambda: asyncio.sleep(0))  # breaks the standby's watch
        await scene.ask("ipam", "drain", DrainNode(NodeName("node2"), draining=True), Revised)
        await asyncio.sleep(2)
        await acts.freeze("ipam-1")
        await acts.restore()
        for name in ("ipam-2", "ipam-1"):
            await asyncio.sleep(1.5)
            await acts.thaw(name)
        await asyncio.sleep(SETTLE_SECONDS)
        await acts.pod("node1", "accepted", "node1")
        await acts.pod("node2", "refused-by-the-drain", "node1")
        assert (await scene.identities()).keys() == {"on-node1", "on-node2", "accepted"}

    play(tmp_path, scenario)


def test_recovery_waits_for_the_pods_that_a_lagging_replica_has_not_written_back(tmp_path, monkeypatch):
    monkeypatch.setattr(Witnesses, "confirm", AsyncMock(return_value=True))  # as if they had lagged too

    async def scenario(scene: Scene) -> None:
        acts = scene.acts
        scene.cluster.add_service("identity", 2)
        await asyncio.sleep(4)
        await acts.backup()
        await acts.cut(KVSTORE, "identity-2")
        await acts.cut("identity-2", BUS)
        await asyncio.sleep(3 * SETTLE_SECONDS)
        await acts.pod("node2", "new", "new")
        assert "new" in scene.stored_pods()
        for name in (KVSTORE, "identity-1"):
            await acts.kill(name)
        await acts.heal(KVSTORE, "identity-2")
        await acts.restore()
        await asyncio.sleep(SETTLE_SECONDS)
        assert scene.has_mark("identity", Step.REWRITTEN, "identity")
        assert "node/node2" in await scene.awaited()
        await acts.heal("identity-2", BUS)
        await scene.wait_for_mark(Step.RELEASED)
        assert scene.stored_pods() == {"on-node1", "on-node2", "new"}

    play(tmp_path, scenario)


def test_replica_that_thaws_after_a_recovery_does_not_write_its_rows_back(tmp_path):
    async def scenario(scene: Scene) -> None:
        acts = scene.acts
        await scene.back_up_and_freeze_standby("identity")
        await scene.restart(COMPONENTS, acts.restore)
        await scene.wait_for_mark(Step.RELEASED)
        await acts.pod("node2", "new", "new")
        await acts.thaw("identity-2")
        for _ in range(100 * SETTLE_SECONDS):
            assert scene.stored_pods() == {"on-node1", "on-node2", "new"}
            await asyncio.sleep(0.01)

    play(tmp_path, scenario)


@pytest.mark.parametrize("has_missed_a_restore", [True, False])
def test_outdated_replica_does_not_end_the_wait_for_a_silent_node(tmp_path, has_missed_a_restore):
    async def scenario(scene: Scene) -> None:
        acts = scene.acts
        await scene.back_up_and_freeze_standby("identity")
        await scene.restart((KVSTORE,), acts.restore if has_missed_a_restore else lambda: asyncio.sleep(0))
        await acts.pod("node2", "new", "new")
        await asyncio.sleep(2)
        for name in ("node2", "identity-1"):
            await acts.kill(name)
        await acts.restore()
        await asyncio.sleep(1)
        await acts.thaw("identity-2")
        await asyncio.sleep(SETTLE_SECONDS)
        assert await scene.awaited() == {"node/node2"}
        await acts.start("node2")
        await scene.wait_for_mark(Step.RELEASED)
        assert scene.stored_pods() == {"on-node1", "on-node2", "new"}

    play(tmp_path, scenario)


def test_current_replicas_end_the_wait_for_a_silent_node(tmp_path):
    async def scenario(scene: Scene) -> None:
        await scene.acts.backup()
        await scene.acts.pod("node2", "new", "new")
        for app in "abcdef":  # so that ipam finds an older etcd even after identity has written its rows back
            await scene.acts.relabel("new", app)
        await scene.acts.kill("node2")
        await scene.acts.restore()
        await scene.wait_for_mark(Step.RELEASED)
        assert scene.stored_pods() == {"on-node1", "on-node2", "new"}

    play(tmp_path, scenario)


@pytest.mark.parametrize(("replicas", "awaited"), [(1, set()), (2, {"node/node1", "node/node2"})])
def test_without_any_agent_only_a_replica_without_peers_is_trusted(tmp_path, monkeypatch, replicas, awaited):
    monkeypatch.setattr(ReplicaConfig, "current_replicas", lambda _: replicas)

    async def scenario(scene: Scene) -> None:
        await scene.acts.backup()
        await scene.acts.pod("node2", "new", "new")
        for node in NODES:
            await scene.acts.kill(node)
        await scene.restart((), scene.acts.restore)
        assert await scene.awaited() == awaited
        assert scene.has_mark("ipam", Step.RELEASED) == (not awaited)

    play(tmp_path, scenario)


@pytest.mark.parametrize("component", ["ipam", "identity", "policy", "loadbalancer"])
def test_status_reports_a_restore_before_the_replica_has_noticed_it(tmp_path: Path, component: str) -> None:
    async def scenario(scene: Scene) -> None:
        async def status() -> ReplicaStatus:
            return await scene.ask(component, "status", Empty(), ReplicaStatus)

        await scene.acts.backup()
        await scene.sync(is_watching=False)
        assert not (await status()).is_recovering
        await scene.acts.restore()
        first = await status()
        assert first.is_recovering
        assert not first.kvstore[0].problem
        await asyncio.sleep(SETTLE_SECONDS)
        assert not (await status()).is_recovering

    play(tmp_path, scenario)
