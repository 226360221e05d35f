"""Tests waiting until nodes enforce a policy revision, by acknowledgements and by polling."""

import asyncio

import msgspec

from cilia.bus.rpc.node_poll import MAX_WAIT_SECONDS
from cilia.contracts.agent import AwaitPolicy, PolicyEnforced
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.contracts.realisation import Acknowledgement, WaitKnown, WaitRealised
from cilia.contracts.tables import FIRST_PEER_SET
from cilia.runtime.concurrency.notify import Broadcast
from cilia.store.kvstore import Restored
from services.policy.realisation.ledger import RealisationLedger
from services.policy.realisation.waiter import MANY_NODES, RevisionWaiter, receive_acknowledgements
from tests.fakes.bus import Broker, FakeBus
from tests.fakes.clock import in_fake_time, now, settle
from tests.unit.policy.agents import answer
from tests.unit.policy.places import Places

WEB = Identity(300)
N1, N2 = NodeName("n1"), NodeName("n2")


class Waits:
    """A waiter whose replica has resolved revision 10, which concerns WEB on its nodes."""

    def __init__(self, *nodes: NodeName) -> None:
        self.bus: FakeBus = Broker().bus()
        self.ledger = RealisationLedger(Places({WEB: dict.fromkeys(nodes, 1)}))
        self.progressed = Broadcast()
        self.sequence = 10
        self.is_restored = False
        self.ledger.record_change(Revision(10), [WEB], accepted_ns=0)
        self.waiter = RevisionWaiter(
            self.bus,
            self.ledger,
            reach=self.reach,
            confirm=self.confirm,
            verify=self.verify,
            progressed=self.progressed,
        )

    async def reach(self, revision: Revision) -> None:
        await self.progressed.wait_until(lambda: self.sequence >= revision)

    async def verify(self, _node, _checkpoint) -> None:
        pass

    async def confirm(self) -> None:
        if self.is_restored:
            raise Restored(10, "it is at 9")

    def acknowledge(self, node: NodeName, revision: int = 10) -> None:
        self.ledger.acknowledge(Acknowledgement(node, {WEB: Revision(revision)}, 1, 0))
        self.progressed.notify()


@in_fake_time
async def test_policy_rollout_wait_ends_with_the_acknowledgement_of_the_last_node() -> None:
    waits = Waits(N1, N2)
    waiting = asyncio.create_task(waits.waiter.wait(WaitRealised(Revision(10), 5)))
    await settle()
    waits.acknowledge(N1)
    await settle()
    assert not waiting.done()
    waits.acknowledge(N2)
    assert (await waiting).complete
    assert now() < 0.5


@in_fake_time
async def test_policy_rollout_wait_timeout_names_lagging_nodes() -> None:
    waits = Waits(N1, N2)
    waits.acknowledge(N1)
    found = await waits.waiter.wait(WaitRealised(Revision(10), 3))
    assert (found.complete, found.stragglers, now()) == (False, (N2,), 3)


@in_fake_time
async def test_policy_rollout_wait_timeout_is_clamped_between_zero_and_one_minute() -> None:
    waits = Waits(N1)
    assert not (await waits.waiter.wait(WaitRealised(Revision(10), -1))).complete
    assert now() == 0
    await waits.waiter.wait(WaitRealised(Revision(10), 9999))
    assert now() == MAX_WAIT_SECONDS


@in_fake_time
async def test_policy_rollout_wait_defaults_to_newest_revision() -> None:
    waits = Waits(N1)
    waits.acknowledge(N1)
    assert (await waits.waiter.wait(WaitRealised(Revision(0)))).revision == 10


@in_fake_time
async def test_policy_rollout_wait_blocks_until_revision_is_computed() -> None:
    waits = Waits(N1)
    waits.sequence = 9
    waits.acknowledge(N1)
    waiting = asyncio.create_task(waits.waiter.wait(WaitRealised(Revision(10), 5)))
    await settle()
    assert not waiting.done()
    waits.sequence = 10
    waits.progressed.notify()
    assert (await waiting).complete


@in_fake_time
async def test_node_is_polled_half_second_after_lost_policy_acknowledgement() -> None:
    waits = Waits(N1)
    await answer(waits.bus, waits.bus.subjects.node(N1, "policy-wait"), AwaitPolicy, lambda _: Empty())
    assert (await waits.waiter.wait(WaitRealised(Revision(10), 5))).complete
    assert 0.5 <= now() < 1


@in_fake_time
async def test_policy_rollout_wait_polls_lagging_node_again() -> None:
    waits = Waits(N1)
    told: list[Empty | Problem] = [Problem(ProblemCode.BUSY, "later"), Problem(ProblemCode.BUSY, "later"), Empty()]
    await answer(waits.bus, waits.bus.subjects.node(N1, "policy-wait"), AwaitPolicy, lambda _: told.pop(0))
    assert (await waits.waiter.wait(WaitRealised(Revision(10), 5))).complete
    assert told == []


@in_fake_time
async def test_node_that_rejects_poll_stays_pending_in_policy_rollout() -> None:
    waits = Waits(N1)
    later = Problem(ProblemCode.BUSY, "later")
    await answer(waits.bus, waits.bus.subjects.node(N1, "policy-wait"), AwaitPolicy, lambda _: later)
    assert (await waits.waiter.wait(WaitRealised(Revision(10), 2))).stragglers == (N1,)


@in_fake_time
async def test_nodes_are_polled_for_enforced_policy_revision_after_restart() -> None:
    waits = Waits(N1, N2)
    waits.ledger.start(Revision(10), newest=Revision(9), nodes={N1, N2})
    waits.ledger.record_change(Revision(11), [], accepted_ns=0)
    waits.sequence = 11
    asked: list[Revision] = []

    def proves(request: AwaitPolicy) -> Empty:
        asked.append(request.revision)
        return Empty()

    await answer(waits.bus, waits.bus.subjects.node(N1, "policy-wait"), AwaitPolicy, proves)
    assert (await waits.waiter.wait(WaitRealised(Revision(11), 3))).stragglers == (N2,)
    await answer(waits.bus, waits.bus.subjects.node(N2, "policy-wait"), AwaitPolicy, proves)
    for revision in (11, 9):
        assert (await waits.waiter.wait(WaitRealised(Revision(revision), 3))).complete
    assert set(asked) == {11}


@in_fake_time
async def test_agent_acknowledgement_reports_policy_map_capacity() -> None:
    waits = Waits(N1)
    learnt: list[tuple[NodeName, int]] = []
    loop = asyncio.create_task(
        receive_acknowledgements(waits.bus, waits.ledger, lambda *told: learnt.append(told), waits.progressed)
    )
    await settle()
    subject = waits.bus.subjects.ack(N1)
    await waits.bus.publish(subject, b"{garbled")
    forged = Acknowledgement(N1, {WEB: Revision(10)}, 1, 0, capacity=1)
    await waits.bus.publish(waits.bus.subjects.ack(N2), msgspec.json.encode(forged))
    ack = Acknowledgement(N1, {WEB: Revision(10)}, 1, 0, capacity=65_536)
    await waits.bus.publish(subject, msgspec.json.encode(ack))
    assert (await waits.waiter.wait(WaitRealised(Revision(10), 5))).complete
    assert learnt == [(N1, 65_536)]
    loop.cancel()


@in_fake_time
async def test_identity_rollout_wait_ends_when_affected_nodes_acknowledge() -> None:
    waits = Waits(N1, N2)
    waits.ledger.record_identity_change(Revision(12), [Identity(301)], frozenset({WEB}), stored_ns=0)
    waiting = asyncio.create_task(waits.waiter.known(WaitKnown(Identity(301), Revision(12))))
    await settle()
    waits.acknowledge(N1, 12)
    waits.acknowledge(N2, 12)
    await settle()
    assert not waiting.done(), "this replica has not resolved the revision itself"
    waits.sequence = 12
    waits.progressed.notify()
    assert (await waiting).complete


@in_fake_time
async def test_many_nodes_without_shared_sets_delay_only_the_first_new_identity() -> None:
    waits, delays = Waits(N1), []
    waits.ledger.start(Revision(5), Revision(5), {N1, *(f"quiet-{each}" for each in range(2 * MANY_NODES))})
    for revision in (6, 7):
        waits.ledger.record_identity_change(revision, [301], frozenset({FIRST_PEER_SET}), stored_ns=0)
        began, waiting = now(), asyncio.create_task(waits.waiter.known(WaitKnown(301, revision, 0.8)))
        await asyncio.sleep(0.01)
        waits.ledger.acknowledge(Acknowledgement(N1, {FIRST_PEER_SET: revision}, 0, 0))
        waits.progressed.notify()
        await waiting
        delays.append(now() - began)
    assert delays[0] >= 0.5 > delays[1]


@in_fake_time
async def test_identity_rollout_wait_timeout_names_lagging_nodes() -> None:
    waits = Waits(N1, N2)
    waits.ledger.record_identity_change(Revision(10), [Identity(301)], frozenset({WEB}), stored_ns=0)
    waits.acknowledge(N1)
    told = await waits.waiter.known(WaitKnown(Identity(301), Revision(10), 2))
    assert (told.complete, told.stragglers, now()) == (False, (N2,), 2)


@in_fake_time
async def test_policy_rollout_wait_does_not_complete_on_state_from_before_etcd_restore() -> None:
    waits = Waits(N1)
    waits.acknowledge(N1)
    waits.is_restored = True
    waiting = asyncio.create_task(waits.waiter.wait(WaitRealised(Revision(10), 5)))
    await asyncio.sleep(1)
    assert not waiting.done()
    waits.ledger.start(Revision(1_000), newest=Revision(9), nodes={N1})
    waits.is_restored = False
    await answer(waits.bus, waits.bus.subjects.node(N1, "policy-wait"), AwaitPolicy, lambda _: Empty())
    assert (await waiting).complete


@in_fake_time
async def test_node_with_lost_policy_ack_is_polled_despite_constant_updates() -> None:
    waits = Waits(N1, N2)
    await answer(waits.bus, waits.bus.subjects.node(N1, "policy-wait"), AwaitPolicy, lambda _: Empty())
    waiting = asyncio.create_task(waits.waiter.stragglers(2))
    while not waiting.done():
        waits.progressed.notify()
        await asyncio.sleep(0.1)
    assert waiting.result() == (N2,)


@in_fake_time
async def test_stuck_identity_blocks_only_the_policy_waits_that_concern_it() -> None:
    waits, request = Waits(N1), WaitRealised(Revision(10), 3)
    stuck = PolicyEnforced({WEB: "it does not fit"})
    await answer(waits.bus, waits.bus.subjects.node(N1, "policy-wait"), AwaitPolicy, lambda _: stuck)
    assert (await waits.waiter.wait(request, {Identity(301)})).complete
    for subjects in ({WEB}, None):
        found = await waits.waiter.wait(request, subjects)
        assert (found.complete, found.reasons) == (False, ("n1: it does not fit",))
