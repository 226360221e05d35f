"""The agent combines own and shared rules only as they were at one revision."""

import asyncio
from contextlib import asynccontextmanager
from random import Random

import pytest

from cilia.contracts.shared_rules import SHARED_RULES
from cilia.contracts.tables import RESOLVED
from cilia.table import beacons
from cilia.table.publisher import TablePublisher
from services.agent.core.node.cuts import SHARED
from services.agent.core.node.resolved import ResolvedPolicy
from services.policy.resolution.events import PolicyEvent
from tests.fakes.bus import Broker
from tests.fakes.clock import in_fake_time, now, settle
from tests.unit.agent.loops import running
from tests.unit.policy.changes_of import identity, key, new_resolver, policy
from tests.unit.policy.wide import WIDE_KEY, from_peers, wide

LOCAL = ("300", "301")


def own(port):
    return PolicyEvent(key("web"), policy("web", "web", port))


def shared(port):
    return PolicyEvent(WIDE_KEY, wide(ingress=from_peers(port)))


class Stage:
    """A publisher, an agent's subscriber, and the flat rows of every sequence."""

    def __init__(self):
        self.broker, self.resolver, self.flat = Broker(), new_resolver(), new_resolver()
        self.publisher = TablePublisher(self.broker.bus(), RESOLVED, computed=self.resolver.rows, clock=now)
        self.view = ResolvedPolicy(self.broker.bus(), clock=now)
        self.old = TablePublisher(self.broker.bus(), RESOLVED, computed=self.flat.rows, clock=now)
        self.old.reset({}, 1, 1)  # a replica that publishes the flat form, which only some tests run
        self.history, self.batches, self.epoch = [{}], [], 1
        self.switch()
        self.commit(identity(300, "k8s:app=web"), identity(301, "k8s:app=db"), identity(302, "k8s:role=peer"))
        self.publisher.lead()

    def switch(self):
        self.resolver.set_form(is_shared=not self.resolver.current().is_shared)
        self.publisher.reset({}, len(self.history), -self.epoch if self.resolver.current().is_shared else self.epoch)
        self.history.append(self.history[-1])

    def commit(self, *events):
        for resolver, publisher in (self.flat, self.old), (self.resolver, self.publisher):
            rows = resolver.apply_events(events).rows
            upserts = {key: row for key, row in rows.items() if row}
            publisher.commit(len(self.history), upserts, rows.keys() - upserts.keys(), together=True)
        self.history.append(dict(self.flat.rows))

    def is_current(self, *shards):
        return all(self.view.rows(each) == self.history[-1][each] for each in shards or LOCAL)

    def enforce(self, *shards):
        return set(self.view.condense({int(each): self.view.sequence(each) for each in shards}))

    async def read(self):
        newest = {}
        async for changes in self.view.changes():
            self.batches.append({each.shard for each in changes})
            for each in changes:
                if rows := self.view.rows(each.shard):
                    assert any(rows == stored.get(each.shard) for stored in self.history[each.sequence :])
                if each.shard in LOCAL:
                    assert each.sequence >= newest.get(each.shard, 0)
                    newest[each.shard] = each.sequence


@asynccontextmanager
async def started():
    stage = Stage()
    async with running(*stage.publisher.loops().values(), stage.view.run, stage.read):
        for shard in LOCAL:
            stage.view.add_shard(shard)
        await asyncio.sleep(0.5)
        assert stage.is_current()
        assert stage.enforce(*LOCAL) == {300, 301, SHARED_RULES}
        stage.batches.clear()
        yield stage


@in_fake_time
async def test_shared_change_is_one_batch_and_one_acknowledgement():
    async with started() as stage:
        stage.commit(shared(80))
        await asyncio.sleep(0.2)
        assert stage.batches == [set(LOCAL)]
        assert stage.is_current()
        assert not stage.view.has_shared_news()
        assert stage.enforce(*LOCAL) == {SHARED_RULES}


@in_fake_time
async def test_shared_change_is_acknowledged_only_with_the_last_identity():
    async with started() as stage:
        stage.commit(shared(80), own(90))
        await asyncio.sleep(0.2)
        assert stage.enforce("301") == {301}
        assert stage.enforce("300") == {300, SHARED_RULES}


@in_fake_time
async def test_shared_change_without_local_effect_is_acknowledged_without_a_batch():
    async with started() as stage:
        others = {"matchExpressions": [{"key": "app", "operator": "DoesNotExist"}]}
        stage.commit(PolicyEvent(WIDE_KEY, wide(endpointSelector=others, ingress=from_peers(80))))
        await stage.view.wait_until(stage.view.has_shared_news)
        assert (stage.batches, stage.enforce(), stage.enforce()) == ([], {SHARED_RULES}, set())


@pytest.mark.parametrize("lost", ["300", SHARED])
@in_fake_time
async def test_identity_keeps_its_rows_and_sequence_while_one_layer_is_missing(lost):
    async with started() as stage:
        before = stage.view.rows("300"), stage.view.sequence("300")
        stage.broker.loses = lambda message: message.subject.endswith(f".resolved.{lost}")
        stage.commit(shared(80), own(90))
        await asyncio.sleep(5)
        assert (stage.view.rows("300"), stage.view.sequence("300")) == before
        assert SHARED_RULES not in stage.enforce(*LOCAL)
        stage.broker.loses = lambda _: False
        await asyncio.sleep(10)
        assert stage.is_current()


@in_fake_time
async def test_new_identity_waits_neither_for_a_beacon_nor_for_an_unfinished_batch():
    async with started() as stage:
        stage.broker.loses = lambda message: ".beacon." in message.subject
        stage.commit(shared(80), own(90))
        await settle()
        stage.commit(identity(303, "k8s:app=new"))
        stage.view.add_shard("303")
        await asyncio.sleep(0.01)
        assert stage.batches == [{"303"}]
        assert stage.is_current("303")


@pytest.mark.parametrize("heads", [0, beacons.HEADS_AT_ONCE])
@pytest.mark.parametrize("seed", range(2))
@in_fake_time
async def test_rows_are_always_those_of_a_stored_revision_despite_losses_and_switches(seed, heads, monkeypatch):
    monkeypatch.setattr(beacons, "HEADS_AT_ONCE", heads)
    random = Random(seed)
    async with started() as stage:
        stage.broker.loses = lambda _: random.random() < 0.2
        for port in range(1, 120, 2):
            if random.random() < 0.1:
                stage.switch()
            stage.commit(*random.sample([shared(port), own(1000 + port)], random.randint(1, 2)))
            random.choice([stage.view.add_shard, stage.view.drop_shard])("302")
            await asyncio.sleep(random.choice([0, 0.01, 0.3, 2]))
        stage.broker.loses = lambda _: False
        stage.view.add_shard("302")
        await asyncio.sleep(70)
        assert stage.is_current(*LOCAL, "302")
        assert not stage.view.errors
        assert not any(map(stage.view.has_unread, stage.view.shards))


@in_fake_time
async def test_shared_change_is_not_acknowledged_while_an_identity_has_flat_rows_from_before_the_switch():
    async with started() as stage:
        stage.switch()
        await asyncio.sleep(2)
        stage.enforce(*LOCAL)
        stage.broker.loses = lambda message: message.subject.endswith(".resolved.301")
        stage.switch()
        stage.commit(shared(80))
        await asyncio.sleep(3)
        assert stage.is_current("300")
        assert stage.enforce("300") == {300}


@in_fake_time
async def test_identity_that_is_dropped_and_added_while_it_waits_for_a_proof_gets_its_rows():
    async with started() as stage:
        stage.broker.loses = lambda message: ".beacon." in message.subject or message.subject.endswith(SHARED)
        stage.commit(identity(303, "k8s:app=new"))
        stage.view.add_shard("303")
        await asyncio.sleep(0.1)
        stage.view.drop_shard("303")
        stage.view.add_shard("303")
        stage.broker.loses = lambda _: False
        await asyncio.sleep(10)
        assert stage.is_current("303")


@asynccontextmanager
async def delaying(broker, seconds_for):
    route = broker.route

    async def deliver(message):
        await asyncio.sleep(seconds_for(message))
        await route(message)

    async def route_later(message):
        group.create_task(deliver(message))

    async with asyncio.TaskGroup() as group:
        broker.route = route_later
        yield
        broker.route = route


@pytest.mark.parametrize(
    "changes", [[shared], [own], [own, *[shared] * 9], [own, shared]], ids=["shared", "own", "1:9", "1:1"]
)
@in_fake_time
async def test_policy_advances_while_rules_change_faster_than_proofs_arrive(changes, monkeypatch):
    monkeypatch.setattr(beacons, "HEADS_AT_ONCE", 0)
    async with started() as stage, delaying(stage.broker, lambda message: 0.4 * ("INBOX" in message.subject)):
        for port in range(1, 61):
            stage.commit(changes[port % len(changes)](port))
            if port == 20:
                stage.view.add_shard("302")
            await asyncio.sleep(0.15)
        for shard in (*LOCAL, "302"):
            assert stage.view.rows(shard) in [each[shard] for each in stage.history[-25:]]


@pytest.mark.parametrize("heads", [0, beacons.HEADS_AT_ONCE])
@pytest.mark.parametrize("seed", range(2))
@in_fake_time
async def test_rows_and_acknowledgements_are_true_despite_reordering_and_new_epochs(seed, heads, monkeypatch):
    monkeypatch.setattr(beacons, "HEADS_AT_ONCE", heads)
    random = Random(seed)
    async with started() as stage:
        view = stage.view
        stage.broker.loses = lambda _: random.random() < 0.1
        async with delaying(stage.broker, lambda _: random.choice([0, 0, 0.05, 0.5])):
            for port in range(1, 120, 2):
                if random.random() < 0.1:
                    stage.epoch += random.randrange(2)
                    stage.switch()
                elif random.random() < 0.1:
                    stage.publisher.follow()
                stage.commit(*random.sample([shared(port), own(1000 + port)], random.randint(1, 2)))
                stage.publisher.lead()
                for change in random.choices([view.add_shard, view.drop_shard], k=2):
                    change("302")
                await asyncio.sleep(random.choice([0, 0.01, 0.1, 0.3, 2]))
                enforced = {int(each): view.sequence(each) for each in view.shards if not view.has_unread(each)}
                if sequence := view.condense(enforced).get(SHARED_RULES):
                    assert view.rows("301") == stage.history[sequence]["301"] or view.sequence("301") > sequence
        stage.broker.loses = lambda _: False
        view.add_shard("302")
        await asyncio.sleep(70)
        assert stage.is_current(*LOCAL, "302")
        assert not view.errors
        assert not any(map(view.has_unread, view.shards))


@in_fake_time
async def test_continuous_shared_changes_cost_about_one_request_a_second(monkeypatch):
    monkeypatch.setattr(beacons, "HEADS_AT_ONCE", 0)
    async with started() as stage:
        stage.commit(*(identity(each, f"k8s:app=a{each}") for each in range(310, 318)))
        for each in range(310, 318):
            stage.view.add_shard(str(each))
        for port in range(1, 81):
            if port == 41:
                before = stage.view.counters.requests
            stage.commit(shared(port))
            await asyncio.sleep(0.125)
        assert stage.view.counters.requests - before <= 6
        await asyncio.sleep(2.5)
        assert stage.is_current(*stage.view.shards)


@pytest.mark.parametrize(("gap", "round_trip"), [(0.04, 0.2), (0.2, 2.0)])
@in_fake_time
async def test_alternating_changes_delay_policy_by_a_bounded_time(gap, round_trip, monkeypatch):
    monkeypatch.setattr(beacons, "HEADS_AT_ONCE", 0)
    lag = int((2.5 + 2 * round_trip) / gap)
    async with started() as stage, delaying(stage.broker, lambda message: round_trip * ("INBOX" in message.subject)):
        for port in range(1, 2 * lag):
            stage.commit((own, shared)[port % 2](port))
            await asyncio.sleep(gap)
            assert stage.view.rows("300") in [each.get("300") for each in stage.history[-lag:]]


@pytest.mark.parametrize("changes", [[], [own(90)], [shared(81)]], ids=["idle", "own", "shared"])
@in_fake_time
async def test_agent_reloads_when_only_a_replica_with_the_flat_form_is_left(changes):
    stage = Stage()
    stage.commit(shared(80), own(70))
    for shard in LOCAL:
        stage.view.add_shard(shard)
    async with running(stage.view.run, stage.read):
        async with running(*stage.publisher.loops().values()):
            await asyncio.sleep(0.5)
        assert stage.view.rows(SHARED)
        stage.old.lead()
        async with running(*stage.old.loops().values()):
            for change in changes:
                stage.commit(change)
            await asyncio.sleep(0.5 if changes else 5)
            assert stage.is_current()
            assert (stage.view.rows(SHARED), stage.view.errors) == ({}, {})
            assert stage.enforce(*LOCAL) == {300, 301}


@pytest.mark.parametrize("heads", [0, beacons.HEADS_AT_ONCE])
@pytest.mark.parametrize("seed", range(2))
@in_fake_time
async def test_forms_are_never_mixed_while_replicas_of_both_forms_respond_and_lead(seed, heads, monkeypatch):
    monkeypatch.setattr(beacons, "HEADS_AT_ONCE", heads)
    random = Random(seed)
    async with started() as stage:
        stage.broker.loses = lambda _: random.shuffle(stage.broker.subscriptions)  # any replica responds
        async with running(*stage.old.loops().values()):
            for port in range(1, 80, 2):
                if random.random() < 0.3:
                    leader, follower = random.sample([stage.old, stage.publisher], 2)
                    follower.follow()
                    leader.lead()
                stage.commit(*random.sample([shared(port), own(1000 + port)], random.randint(1, 2)))
                random.choice([stage.view.add_shard, stage.view.drop_shard])("302")
                await asyncio.sleep(random.choice([0.01, 0.3, 2]))
                assert not stage.view.errors
                for shard in LOCAL:
                    assert stage.view.rows(shard) == stage.history[stage.view.sequence(shard)].get(shard, {})
        stage.publisher.lead()
        stage.view.add_shard("302")
        await asyncio.sleep(70)
        assert stage.is_current(*LOCAL, "302")
