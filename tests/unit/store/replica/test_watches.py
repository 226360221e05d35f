"""Tests that list and watch give a client an exact copy, or tell it to list again."""

import asyncio
from random import Random
from types import SimpleNamespace

import pytest

from cilia.contracts.tables import (
    ENDPOINTS,
    IDENTITIES,
    NODES,
    STALE_NODES,
    Endpoint,
    EndpointKey,
    IdentityRow,
    Node,
    Staleness,
)
from cilia.contracts.watches import Watch
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.replica.watches.server import MAX_WATCHES, WatchServer
from cilia.store.replica.watches.view import IDLE_SECONDS
from cilia.table.publisher import TablePublisher
from services.identity.views import make_views
from services.ipam.views import make_view
from tests.fakes.bus import Broker
from tests.fakes.clock import in_fake_time, now

WEB, DB = 1000, 1001


def key_of(number):
    return EndpointKey(f"n{number % 3}", number)


class Leader:
    """A replica of identity whose commits the test makes."""

    def __init__(self, *, epoch=1, start="a", log_limit=1000):
        bus = Broker().bus()
        identities, self.pods = TablePublisher(bus, IDENTITIES), TablePublisher(bus, ENDPOINTS, log_limit=log_limit)
        identities.reset({WEB: IdentityRow(("k8s:app=web",)), DB: IdentityRow(("k8s:app=db",))}, 1, epoch)
        self.pods.reset({}, 1, epoch)
        self.view, self.etcd_revision = make_views(identities, self.pods)[0], 1
        self.view.clock = now
        self.barrier = SimpleNamespace(is_recovering=False, start_before=lambda _: start)
        self.server = WatchServer(SimpleNamespace(mirror=self))

    async def confirm(self):
        return self.etcd_revision

    def commit(self, sequence, pods):
        rows = {
            key_of(n): Endpoint(key_of(n).node, n, identity, "", name=str(identity))
            for n, identity in pods.items()
            if identity
        }
        self.pods.commit(sequence, rows, [key_of(n) for n in pods if not pods[n]])

    async def read(self, cursor="", **fields):
        return await self.server.watch(
            self.view, Watch(cursor=cursor, **{"labels": "app=web", "wait_seconds": 0} | fields)
        )


@pytest.mark.parametrize("wanted", [{}, {"labels": "", "name": str(WEB)}], ids=["labels", "name"])
@in_fake_time
async def test_copy_is_exact_after_each_last_page_despite_changes_lag_and_failovers(wanted):
    random, leaders, states = Random(1), [Leader(log_limit=30), Leader(log_limit=30)], [{}, {}]
    copy, cursor, exact, resets = {}, "", 0, 0
    for _ in range(1500):
        for _ in range(random.choice((0, 0, 0, 1, 3))):
            states.append(states[-1] | {random.randrange(9): random.choice((WEB, DB, None)) for _ in range(2)})
            for each in leaders:
                each.etcd_revision, old = len(states) - 1, states[each.view.log.sequence]
                if random.random() < 0.8:  # else a later commit has only the net change
                    each.commit(each.etcd_revision, dict(states[-1].items() - old.items()))
        if random.random() < 0.2:
            leaders.reverse()
        try:
            update = await leaders[0].read(cursor, limit=2, **wanted)
        except Unavailable:
            continue
        update.apply_to(copy)
        cursor, resets, exact = update.cursor, resets + bool(update.reset), exact + (not update.more)
        assert len(update.items) + len(update.deleted) <= 2
        if not update.more:
            assert {pod.id for pod in copy.values()} == {n for n, of in states[update.revision].items() if of == WEB}
    assert exact > 500
    assert 1 < resets < 100


@in_fake_time
async def test_watch_sleeps_through_other_pods_and_reports_a_pod_that_leaves_the_filter():
    leader = Leader()
    leader.commit(2, {1: WEB, 2: DB})
    waiting = asyncio.create_task(leader.read((await leader.read()).cursor, wait_seconds=60))
    leader.commit(3, {2: None, 3: DB})
    await asyncio.sleep(10)
    assert not waiting.done()
    leader.commit(4, {1: DB})
    update = await asyncio.wait_for(waiting, 1)
    assert (update.deleted, update.items, update.revision) == (("n1/1",), (), 4)
    await asyncio.sleep(IDLE_SECONDS + 1)
    leader.commit(5, {1: None})
    assert leader.view.log.on_replace is None


@in_fake_time
async def test_client_lists_again_if_the_history_after_its_cursor_is_lost():
    old = Leader()
    old.commit(2, {1: WEB})
    cursor = (await old.read()).cursor
    for other in (Leader(epoch=2), Leader(start="b"), Leader(log_limit=0)):
        other.commit(2, {2: WEB})
        other.commit(3, {3: DB})
        update = await other.read(cursor)
        assert (bool(update.reset), [pod.id for pod in update.items]) == (True, [2])
    behind = Leader()
    assert (await behind.read(cursor)).reset == "etcd was restored or rebuilt"
    behind.etcd_revision = 2
    with pytest.raises(Unavailable, match="has not processed etcd revision 2"):
        await behind.read(cursor)
    old.barrier.is_recovering = True
    with pytest.raises(Unavailable, match="lost data"):
        await old.read(cursor)


@in_fake_time
async def test_invalid_and_surplus_watch_requests_are_refused():
    leader = Leader()
    cursor = (await leader.read()).cursor
    for fields in ({"cursor": "42"}, {"cursor": "é"}, {"cursor": cursor, "node": "n1"}, {"labels": "a in"}):
        with pytest.raises(Refused, match=f"field {next(iter(fields))}"):
            await leader.read(**fields)
    waiting = asyncio.gather(*(leader.read(cursor, wait_seconds=5) for _ in range(MAX_WATCHES)))
    await asyncio.sleep(1)
    with pytest.raises(Refused, match="busy"):
        await leader.read(cursor)
    await waiting
    assert not (await leader.read(cursor)).reset


@in_fake_time
async def test_node_is_reported_again_when_it_becomes_stale():
    bus, server = Broker().bus(), Leader().server
    nodes, stale = TablePublisher(bus, NODES), TablePublisher(bus, STALE_NODES)
    nodes.reset({"n1": Node("n1", "192.0.2.1")}, 1, 1)
    stale.reset({}, 1, 1)
    listed = await server.watch(view := make_view(nodes, stale), Watch())
    nodes.commit(2, {})
    stale.commit(2, {"n1": Staleness(1)})
    changed = await server.watch(view, Watch(cursor=listed.cursor))
    assert [each.items[0].conditions for each in (listed, changed)] == [(), ("stale",)]
