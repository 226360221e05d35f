"""Tests that ipam's leader changes encryption in acknowledged steps, and names the nodes and
clusters that it waits for.
"""

import asyncio
from collections import Counter
from itertools import pairwise

import msgspec
import pytest

from cilia.contracts.encryption import DEFAULT_PORT, NodeEncryption, Phase, Plan, Progress, Step, Straggler
from cilia.contracts.identities import Numbering
from cilia.contracts.ids import NodeName
from cilia.contracts.ipam import UnregisterNode
from cilia.contracts.mesh import Membership, Remote
from cilia.contracts.tables import Node
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Unavailable
from cilia.store.replica.live_rows import restore_rows
from services.ipam.cache import IpamCache
from services.ipam.encryption.leader import CONCURRENCY, DRAIN_SECONDS, TIMEOUT_SECONDS, Poller
from services.ipam.encryption.settings import Settings
from services.ipam.encryption.steps import Stamp
from services.ipam.encryption.store import PlanStore, new_plan_version
from tests.fakes.bus import Broker
from tests.fakes.clock import in_fake_time, now
from tests.fakes.encrypting_agent import new_key
from tests.fakes.etcd import FakeEtcd
from tests.unit.ipam.encryption.rig import KEYS, Rig, running

STRICT = Step(Phase.STRICT)


def connect(rig: Rig, step: Step) -> None:
    membership = Membership("b", Numbering(), (), (), "")
    rig.etcd.set(KEYS.remotes + "b", msgspec.json.encode(Remote(membership, ())))
    if step != Step():
        rig.etcd.set(KEYS.remote_encryption + "b/progress", msgspec.json.encode(Progress(step, step, True)))


@in_fake_time
async def test_encryption_rollout_waits_before_steps_that_could_drop_packets() -> None:
    async with running() as rig:
        rig.leader.store = PlanStore(rig.etcd, KEYS, lambda: Stamp(new_plan_version().version, int(now() * 1e9)))
        agent = await rig.agent(1)
        await rig.change(Phase.NODES_STRICT)
        await rig.change(rotate=True)
        assert (await rig.change(Phase.OFF)).plan.is_settled
        down = (Phase.NODES_SENDING, Phase.NODES_READY, Phase.STRICT, Phase.SENDING, Phase.PEERS)
        rotation = [Step(Phase.NODES_STRICT, each) for each in range(1, 6)]
        expected = [*map(Step, Phase), *rotation, *(Step(each, 5) for each in down), Step()]
        assert [plan.step for plan in agent.plans] == expected
        assert [plan.step for plan in agent.plans if plan.revisions] == [Step(Phase.PEERS), rotation[1]]
        paused = [b.step for a, b in pairwise(agent.plans) if DRAIN_SECONDS <= (b.changed_ns - a.changed_ns) / 1e9 < 5]
        assert paused == [STRICT, Step(Phase.NODES_STRICT), rotation[-1], Step(Phase.STRICT, 5), Step()]


@pytest.mark.parametrize("mode", ["keep", "off", "pods"])
@in_fake_time
async def test_completed_encryption_rollout_causes_no_etcd_writes_or_messages(mode: str) -> None:
    async with running() as rig:
        await rig.agent(1)
        await rig.configure(Settings(mode, 6000, (22,)))
        before = rig.etcd.revision, rig.broker.subjects_sent()
        await rig.later()
        assert (rig.etcd.revision, rig.broker.subjects_sent()) == before
        assert bool(rig.etcd.value(KEYS.encryption)) == (mode == "pods")


@in_fake_time
async def test_node_unable_to_encrypt_blocks_enabling_but_not_disabling_encryption() -> None:
    async with running() as rig:
        (await rig.agent(1)).has_wireguard = False
        status = await rig.change(Phase.STRICT)
        assert status.plan.step == Step(Phase.KEYS)
        assert "lacks WireGuard" in status.stragglers[0].reason
        assert (await rig.change(Phase.OFF)).plan.is_settled


@in_fake_time
async def test_strict_encryption_set_at_cluster_start_can_be_disabled_without_wireguard() -> None:
    async with running() as rig:
        await rig.change(Phase.STRICT)
        (await rig.agent(1)).has_wireguard = False
        assert (await rig.change(Phase.OFF)).plan.is_settled


@in_fake_time
async def test_node_skipped_in_encryption_rollout_blocks_next_change_until_up_to_date() -> None:
    async with running() as rig:
        frozen, _ = await rig.agent(1), await rig.agent(2)
        frozen.thawed.clear()
        await rig.change(Phase.STRICT)
        status = await rig.change(skip="n1")
        assert (status.plan.is_settled, status.waiting) == (True, 0)
        assert "skipped n1" in status.warnings[0]
        assert [each.name for each in (await rig.change(rotate=True)).stragglers] == ["n1"]
        await rig.change(skip="n1")
        frozen.thawed.set()
        assert (await rig.later()).warnings == ()
        assert frozen.plans[-1].step == Step(Phase.STRICT, 5)


@in_fake_time
async def test_node_lagging_in_encryption_rollout_shows_in_metrics_until_deleted() -> None:
    async with running() as rig:
        rig.leader.register_metrics(metrics := Metrics())
        (await rig.agent(1)).thawed.clear()
        await rig.change(Phase.STRICT)
        assert b"cilia_encryption_stragglers 1.0\n" in metrics.prometheus()
        await rig.ipam.unregister(UnregisterNode(NodeName("n1")))
        await rig.later()
        assert b"cilia_encryption_step_seconds 0.0\n" in metrics.prometheus()


@in_fake_time
async def test_wireguard_port_change_applies_only_while_encryption_is_off() -> None:
    async with running() as rig:
        agent = await rig.agent(1)
        await rig.change(Phase.STRICT)
        status = await rig.configure(Settings(port=6000, exempt_ports=(22,)))
        assert (agent.plans[-1].port, agent.plans[-1].exempt_ports) == (DEFAULT_PORT, (22,))
        assert "wireguard_port is 6000" in status.warnings[0]
        await rig.change(Phase.OFF)
        assert (await rig.change(Phase.STRICT)).plan.port == 6000


@in_fake_time
async def test_deposed_leader_does_not_advance_encryption_rollout() -> None:
    async with running() as rig:
        await rig.agent(1)
        rig.etcd.set(KEYS.leader("ipam"), b"b")
        assert (await rig.change(Phase.STRICT)).plan.step == Step()


@in_fake_time
async def test_encryption_state_and_wireguard_keys_are_rewritten_after_etcd_restore() -> None:
    async with running() as rig:
        agent, restored = await rig.agent(1), FakeEtcd()
        plan = (await rig.change(Phase.STRICT)).plan
        await restore_rows(restored, rig.cache.live_rows)
        assert (await PlanStore(restored, KEYS).read())[0] == plan
        assert agent.keys[0].public_key.encode() in (restored.value(KEYS.node(agent.name)) or b"")


@in_fake_time
async def test_enabling_encryption_waits_for_remote_cluster_and_its_wireguard_keys() -> None:
    async with running() as rig:
        await rig.agent(1)
        connect(rig, Step())
        assert (await rig.change(Phase.STRICT)).stragglers == (Straggler("b/", "enable encryption in cluster b"),)
        node = Node(NodeName("b/n1"), "192.0.2.9")
        rig.etcd.set(KEYS.remote_nodes + node.name, msgspec.json.encode(node))
        connect(rig, Step(Phase.KEYS))
        assert [each.name for each in (await rig.later()).stragglers] == ["b/n1"]
        node = msgspec.structs.replace(node, wireguard=(new_key(),))
        revision = rig.etcd.set(KEYS.remote_nodes + node.name, msgspec.json.encode(node))
        own = rig.etcd.records[KEYS.nodes + "n1"].mod_revision
        assert (await rig.later()).plan.revisions == (("", own), ("b", revision))
        assert (await rig.change(skip="b/")).plan.is_settled


@pytest.mark.parametrize(("own", "remote", "text"), [(STRICT, Step(), "b does not"), (Step(), STRICT, "b encrypts")])
@in_fake_time
async def test_encryption_mismatch_between_clusters_warns_without_changing_local_mode(
    own: Step, remote: Step, text: str
) -> None:
    async with running() as rig:
        await rig.change(own.phase)
        connect(rig, remote)
        status = await rig.later()
        assert status.plan.step == own
        assert text in status.warnings[0]


@in_fake_time
async def test_wireguard_key_rotation_catches_up_with_new_remote_cluster() -> None:
    async with running() as rig:
        await rig.change(Phase.STRICT)
        agent = await rig.agent(1)
        connect(rig, Step(Phase.STRICT, 35))
        assert (await rig.later()).plan.is_settled
        assert [plan.step.key_step for plan in agent.plans] == [0, *range(30, 36)]


@in_fake_time
async def test_encryption_rollout_polls_5000_nodes_with_bounded_concurrency_while_500_hang(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bus, counts = Broker().bus(), Counter[str]()

    async def request(subject: str, *_: object, **__: object) -> NodeEncryption:
        hangs = subject.split(".")[-2].endswith("0")
        counts["open"] += 1
        counts["peak"] = max(counts["peak"], counts["open"])
        await asyncio.sleep(TIMEOUT_SECONDS if hangs else 0.01)
        counts["open"] -= 1
        if hangs:
            raise Unavailable("agent", "no answer")
        return NodeEncryption(1)

    monkeypatch.setattr(bus, "request", request)
    async with asyncio.TaskGroup() as group:
        poller = Poller(bus, IpamCache(KEYS), group)
        poller.poll(Plan(1, target=STRICT), {NodeName(f"n{each}") for each in range(5000)})
        await asyncio.sleep(2 * TIMEOUT_SECONDS)
        assert len(poller.lagging) == 500
        assert counts["peak"] <= 2 * CONCURRENCY
        poller.poll(Plan(), set())
