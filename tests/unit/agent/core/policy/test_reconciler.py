"""Tests that local identities' policies are applied atomically, in order and within the map's
capacity.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Set
from typing import Any

import pytest

from cilia.contracts.ids import Identity, Revision
from cilia.contracts.realisation import Grants, LaggingPeers
from cilia.contracts.tables import NETWORK_MARK, PolicyEntry, PolicyKey, SubjectKey
from services.agent.base.errors import NetworksNotIsolated, NoPolicySlot, PolicyDoesNotFit
from services.agent.core.policy.automata import Automata
from services.agent.core.policy.automaton_maps import AutomatonMaps
from services.agent.core.policy.instructions import (
    RealisedPolicy,
    StorePolicyEpoch,
    Version,
    no_wildcard_directions,
    shapes_of,
)
from services.agent.core.policy.reconciler import PolicyReconciler
from tests.unit.agent.core.policy.fake_maps import FakePolicyMaps
from tests.unit.agent.loops import running, until
from tests.unit.agent.maps import FakeObjects
from tests.unit.agent.tables import MirroredTable, turns

ALLOW, DENY = PolicyEntry(False, 1), PolicyEntry(True, 2)
WEB, DB, OTHER = map(Identity, (300, 301, 302))
Entries = Mapping[PolicyKey, PolicyEntry]


def port(number: int = 80, peer: int = 0) -> PolicyKey:
    return PolicyKey(False, Identity(peer), 6, number, 16)


def many(count: int, first: int = 1000) -> Entries:
    return {port(first + number): ALLOW for number in range(count)}


def left(entries: Entries, leftover: Entries | None = None) -> RealisedPolicy:
    version = Version(3, 0, shapes_of(entries), named_only=no_wildcard_directions(entries))
    return RealisedPolicy(version, entries, frozenset(leftover or {}))


class Peers:
    """Addresses of peers, which the test makes known."""

    def __init__(self) -> None:
        self.prepared = 0
        self.unknown: set[Identity] = set()
        self.announced: dict[Identity, Set[Identity]] = {}
        self.settled: dict[Identity, Set[Identity]] = {}

    async def prepare(self, history: int) -> None:
        self.prepared += 1

    def set_pending(self, subject: Identity, peers: Set[Identity]) -> None:
        self.announced[subject] = peers

    def are_programmed(self, subject: Identity) -> bool:
        return self.unknown.isdisjoint(self.announced.get(subject, ()))

    def mark_enforced(self, subject: Identity) -> None:
        self.settled[subject] = self.announced[subject]

    def forget(self, subject: Identity) -> None:
        self.announced.pop(subject, None)
        self.settled.pop(subject, None)


class Agent:
    """The reconciler over policy of a test; grace periods end when the test lets them."""

    def __init__(self, maps: FakePolicyMaps | None = None, objects=None) -> None:
        self.maps = maps or FakePolicyMaps()
        self.table: MirroredTable[SubjectKey, PolicyEntry] = MirroredTable(every=False)
        self.acknowledged: list[Mapping[Identity, Revision]] = []
        self.grace = asyncio.Event()
        self.grace.set()
        self.peers = Peers()
        self.asked: list[tuple[Grants, ...]] = []
        self.lagging: LaggingPeers | None = None
        self.automaton_maps = AutomatonMaps((objects or FakeObjects()).loaded)
        self.automata = Automata(self.automaton_maps, self._synchronize_rcu)
        self.reconciler = PolicyReconciler(
            self.maps.maps,
            self.table.subscriber,
            automata=self.automata,
            acknowledge=self._acknowledge,
            synchronize_rcu=self._synchronize_rcu,
            find_lagging=self._find_lagging,
        )

    async def _find_lagging(self, _revision: Revision, grants: tuple[Grants, ...], _most: int) -> LaggingPeers | None:
        self.asked.append(grants)
        return self.lagging

    async def _acknowledge(self, sequences: Mapping[Identity, Revision]) -> None:
        self.acknowledged.append(dict(sequences))

    async def _synchronize_rcu(self) -> None:
        await self.grace.wait()
        self.maps.synchronize_rcu()

    @property
    def loops(self) -> tuple[Callable[[], Coroutine[Any, Any, None]], ...]:
        return (
            lambda: self.reconciler.run(self.peers),
            self.reconciler.watch,
            self.reconciler.cleanups.run,
            self.reconciler.run_automata,
            self.reconciler.postponements.run,
        )

    def resolve(self, sequence: int, **policies: Entries) -> None:
        """Have resolved policy of identities arrive together, such as ``web={...}``."""
        named = {"web": WEB, "db": DB, "other": OTHER}
        shards, removes = {}, list[SubjectKey]()
        for name, entries in policies.items():
            identity = named[name]
            former = self.table.rows(str(identity))
            wanted = {SubjectKey(identity, key): entry for key, entry in entries.items()}
            removes += former.keys() - wanted.keys()
            shards[str(identity)] = wanted
        self.table.commit_together(shards, removes, sequence=sequence)

    def in_force(self, identity: Identity) -> Entries:
        return self.maps.in_force(self.reconciler.slot(identity))


async def test_resolved_policy_is_enforced_and_acknowledged() -> None:
    agent = Agent()
    async with running(*agent.loops):
        assert agent.reconciler.ensure(WEB) == 1
        await turns()
        assert agent.in_force(WEB) == {}
        assert not agent.reconciler.is_enforced(WEB)
        agent.resolve(5, web={port(): ALLOW})
        await until(lambda: agent.in_force(WEB) == {port(): ALLOW})
        await until(lambda: agent.acknowledged == [{WEB: 5}])
    assert agent.reconciler.is_enforced(WEB)
    assert agent.maps.identities == {1: WEB}
    assert agent.reconciler.read(WEB) == {port(): ALLOW}


async def test_empty_policy_is_also_enforced() -> None:
    agent = Agent()
    async with running(*agent.loops):
        agent.reconciler.ensure(WEB)
        agent.resolve(5, web={})
        await until(lambda: agent.reconciler.is_enforced(WEB))
    assert agent.reconciler.realised == {WEB: 5}


async def test_policies_changed_together_activate_with_one_atomic_map_write() -> None:
    agent = Agent()
    async with running(*agent.loops):
        for identity in (WEB, DB):
            agent.reconciler.ensure(identity)
        agent.resolve(5, web={port(): ALLOW}, db={port(): ALLOW})
        await until(lambda: len(agent.reconciler.realised) == 2)
        await until(lambda: not agent.reconciler.cleanups.busy)
        agent.resolve(6, web={port(): DENY}, db={port(): DENY})
        await until(lambda: agent.reconciler.realised == {WEB: 6, DB: 6})
        await until(lambda: not agent.reconciler.cleanups.busy)
    assert [type(each) for each in agent.maps.performed].count(StorePolicyEpoch) == 1
    assert agent.in_force(WEB) == agent.in_force(DB) == {port(): DENY}
    assert agent.acknowledged[-1] == {WEB: 6, DB: 6}


async def test_pod_waiting_for_policy_does_not_trigger_partial_policy_activation() -> None:
    agent = Agent()
    async with running(*agent.loops), asyncio.TaskGroup() as group:
        for identity in (WEB, DB):
            agent.reconciler.ensure(identity)
        agent.resolve(5, web={port(): DENY}, db={port(): ALLOW})
        await until(lambda: len(agent.reconciler.realised) == 2 and not agent.reconciler.cleanups.busy)
        agent.table.is_assembling = True
        agent.resolve(6, web={port(): ALLOW})
        group.create_task(agent.reconciler.wait_revision(Revision(5)))
        await turns()
        assert agent.in_force(WEB) == {port(): DENY}
        agent.table.is_assembling = False
        agent.resolve(6, db={port(): DENY})
        await until(lambda: agent.reconciler.realised == {WEB: 6, DB: 6})
    assert agent.reconciler.counters.hand_overs == 2


async def test_policy_changes_during_rcu_grace_period_are_coalesced() -> None:
    agent = Agent()
    async with running(*agent.loops):
        agent.reconciler.ensure(WEB)
        agent.resolve(1, web={port(): ALLOW})
        await until(lambda: agent.reconciler.realised == {WEB: 1})
        agent.grace.clear()
        agent.resolve(2, web={port(): DENY})
        await until(lambda: agent.reconciler.realised == {WEB: 2})
        assert agent.reconciler.cleanups.busy == {1}
        agent.resolve(3, web={port(81): ALLOW})
        agent.resolve(4, web={port(82): ALLOW})
        await turns()
        assert agent.reconciler.realised == {WEB: 2}
        agent.grace.set()
        await until(lambda: agent.in_force(WEB) == {port(82): ALLOW})
    assert {WEB: 3} not in agent.acknowledged


async def test_rcu_grace_period_of_one_identity_does_not_delay_policy_of_another() -> None:
    agent = Agent()
    async with running(*agent.loops):
        for identity in (WEB, DB):
            agent.reconciler.ensure(identity)
        agent.resolve(1, web={port(): ALLOW})
        await until(lambda: agent.reconciler.realised == {WEB: 1})
        agent.grace.clear()
        agent.resolve(2, web={port(): DENY})
        await until(lambda: agent.reconciler.realised == {WEB: 2})
        agent.resolve(3, db={port(): ALLOW})
        await until(lambda: agent.in_force(DB) == {port(): ALLOW})


async def test_policy_batch_waits_while_one_identitys_previous_update_is_unfinished() -> None:
    agent = Agent()
    async with running(*agent.loops):
        for identity in (WEB, DB):
            agent.reconciler.ensure(identity)
        agent.resolve(1, web={port(): ALLOW}, db={port(): ALLOW})
        await until(lambda: len(agent.reconciler.realised) == 2)
        agent.grace.clear()
        agent.resolve(2, web={port(): DENY})
        await until(lambda: agent.reconciler.realised[WEB] == 2)
        agent.resolve(3, web={port(81): ALLOW}, db={port(81): ALLOW})
        await turns()
        assert agent.in_force(DB) == {port(): ALLOW}
        agent.grace.set()
        await until(lambda: agent.in_force(WEB) == agent.in_force(DB) == {port(81): ALLOW})


async def test_oversized_policy_that_only_adds_is_reported_and_old_policy_stays() -> None:
    agent = Agent(FakePolicyMaps(capacity=10))
    async with running(*agent.loops):
        agent.reconciler.ensure(WEB)
        agent.resolve(1, web={port(): ALLOW})
        await until(lambda: agent.reconciler.realised == {WEB: 1})
        agent.resolve(2, web={port(): ALLOW, **many(19)})
        await until(lambda: WEB in agent.reconciler.refused)
    assert str(agent.reconciler.refused[WEB]) == (
        "policy of identity 300 needs 20 entries, but map cilia_policy has 9 free"
    )
    assert agent.in_force(WEB) == {port(): ALLOW}
    assert agent.reconciler.counters.refused == 1


async def test_policy_that_overflowed_map_is_enforced_when_another_is_removed() -> None:
    agent = Agent(FakePolicyMaps(capacity=10))
    async with running(*agent.loops):
        for identity in (WEB, DB):
            agent.reconciler.ensure(identity)
        agent.resolve(1, web=many(6))
        await until(lambda: agent.reconciler.realised == {WEB: 1})
        agent.resolve(2, db=many(6))
        await until(lambda: DB in agent.reconciler.refused)
        agent.reconciler.release(WEB)
        await until(lambda: agent.in_force(DB) == many(6))
    assert agent.reconciler.refused == {}


async def test_policy_that_overflowed_map_is_enforced_when_another_shrinks() -> None:
    agent = Agent(FakePolicyMaps(capacity=12))
    async with running(*agent.loops):
        for identity in (WEB, DB):
            agent.reconciler.ensure(identity)
        agent.resolve(1, web=many(8))
        await until(lambda: agent.reconciler.realised == {WEB: 1})
        agent.resolve(2, db=many(6))
        await until(lambda: DB in agent.reconciler.refused)
        agent.resolve(3, web={port(1): DENY})
        await until(lambda: agent.in_force(DB) == many(6))
    assert agent.reconciler.entries == 7


async def test_policy_map_entries_are_freed_when_identity_leaves_node() -> None:
    agent = Agent(FakePolicyMaps(slots=2))
    async with running(*agent.loops):
        slot = agent.reconciler.ensure(WEB)
        agent.resolve(1, web={port(): ALLOW})
        await until(lambda: agent.reconciler.realised == {WEB: 1})
        with pytest.raises(NoPolicySlot):
            agent.reconciler.ensure(DB)
        agent.reconciler.release(WEB)
        await until(lambda: agent.reconciler.slots_in_use == 0)
        assert agent.maps.kernel.count() == agent.reconciler.entries == 0
        assert agent.maps.identities[slot] == 0
        assert agent.reconciler.ensure(DB) == slot


async def test_identity_returning_to_node_during_cleanup_keeps_its_policy_map_index() -> None:
    agent = Agent()
    async with running(*agent.loops):
        slot = agent.reconciler.ensure(WEB)
        agent.resolve(1, web={port(): ALLOW})
        await until(lambda: agent.reconciler.realised == {WEB: 1})
        agent.grace.clear()
        agent.reconciler.release(WEB)
        await until(lambda: bool(agent.reconciler.cleanups.busy))
        assert agent.reconciler.ensure(WEB) == slot
        agent.grace.set()
        await until(lambda: agent.in_force(WEB) == {port(): ALLOW})
    assert agent.maps.identities[slot] == WEB


async def test_old_policy_stays_enforced_after_restart_until_new_policy_arrives() -> None:
    agent = Agent(FakePolicyMaps({1: (WEB, left({port(): ALLOW}))}))
    async with running(*agent.loops):
        assert agent.reconciler.ensure(WEB) == 1
        assert agent.reconciler.is_enforced(WEB)
        await turns()
        assert (agent.in_force(WEB), agent.peers.prepared) == ({port(): ALLOW}, 0)
        agent.resolve(7, web={port(): ALLOW, port(81, 500): ALLOW})
        await until(lambda: agent.reconciler.realised == {WEB: 7})
    assert agent.peers.prepared == 1
    assert agent.in_force(WEB) == {port(): ALLOW, port(81, 500): ALLOW}


async def test_agent_restart_frees_policies_of_identities_no_longer_on_node() -> None:
    agent = Agent(FakePolicyMaps({1: (WEB, left({port(): ALLOW})), 2: (DB, left(many(3)))}))
    async with running(*agent.loops):
        agent.reconciler.ensure(WEB)
        await until(lambda: agent.reconciler.slots_in_use == 1)
        await until(lambda: agent.maps.kernel.count() == 1)


async def test_agent_restart_removes_leftover_entries_of_inactive_policy_version() -> None:
    agent = Agent(FakePolicyMaps({1: (WEB, left({port(): ALLOW}, many(3)))}))
    async with running(*agent.loops):
        agent.reconciler.ensure(WEB)
        agent.resolve(7, web={port(): ALLOW})
        await until(lambda: agent.maps.kernel.count() == 1)
    assert agent.reconciler.entries == 1


async def test_wait_for_policy_ends_when_policy_is_enforced() -> None:
    agent = Agent()
    async with running(*agent.loops):
        agent.reconciler.ensure(WEB)
        waiting = asyncio.create_task(agent.reconciler.wait_realised(WEB, Revision(5)))
        agent.resolve(4, web={})
        await turns()
        assert not waiting.done(), "an identity without rows may be one that policy hasn't met"
        agent.resolve(5, web={})
        async with asyncio.timeout(30):
            await waiting


async def test_wait_for_policy_ends_promptly_for_already_resolved_identity() -> None:
    agent = Agent()
    async with running(*agent.loops), asyncio.timeout(30):
        agent.reconciler.ensure(WEB)
        agent.resolve(4, web={port(): ALLOW})
        await agent.reconciler.wait_realised(WEB, Revision(5))
    assert agent.in_force(WEB) == {port(): ALLOW}


async def test_wait_for_policy_fails_if_policy_never_fits_map() -> None:
    agent = Agent(FakePolicyMaps(capacity=3))
    async with running(*agent.loops), asyncio.timeout(30):
        agent.reconciler.ensure(WEB)
        agent.resolve(4, web=many(5))
        with pytest.raises(PolicyDoesNotFit, match="needs 5 entries, but map cilia_policy has 3 free"):
            await agent.reconciler.wait_realised(WEB, Revision(4))


async def test_policy_revision_is_reached_when_all_local_identities_enforce_it() -> None:
    agent = Agent()
    async with running(*agent.loops):
        for identity in (WEB, DB):
            agent.reconciler.ensure(identity)
        waiting = asyncio.create_task(agent.reconciler.wait_revision(Revision(5)))
        agent.resolve(5, web={port(): ALLOW})
        await turns()
        assert not waiting.done()
        agent.resolve(6, db={})
        async with asyncio.timeout(30):
            await waiting


async def test_wait_for_policy_revision_ignores_identity_that_left_node() -> None:
    agent = Agent()
    async with running(*agent.loops), asyncio.timeout(30):
        agent.reconciler.ensure(WEB)
        waiting = asyncio.create_task(agent.reconciler.wait_revision(Revision(5)))
        await turns()
        agent.reconciler.release(WEB)
        await waiting


async def test_new_identities_inherit_verdicts_only_if_policy_map_has_space() -> None:
    agent = Agent(FakePolicyMaps({1: (WEB, left({port(80, 9): ALLOW})), 2: (DB, left(many(3)))}, capacity=5))
    agent.reconciler.inherit_verdicts({Identity(70): Identity(9)})
    assert agent.maps.in_force(1) == {port(80, 9): ALLOW, port(80, 70): ALLOW}
    assert agent.reconciler.entries == 5
    agent.reconciler.inherit_verdicts({Identity(71): Identity(9)})
    assert port(80, 71) not in agent.maps.in_force(1)


async def test_policy_activation_waits_for_addresses_of_its_selected_peers() -> None:
    agent = Agent()
    agent.peers.unknown = {DB}
    async with running(*agent.loops):
        agent.reconciler.ensure(WEB)
        agent.resolve(5, web={port(): ALLOW})
        await until(lambda: agent.reconciler.realised == {WEB: 5})
        agent.resolve(6, web={port(): ALLOW, port(peer=DB): DENY})
        waiting = asyncio.create_task(agent.reconciler.wait_realised(WEB, Revision(6)))
        await turns()
        assert agent.in_force(WEB) == {port(): ALLOW}
        assert agent.peers.announced[WEB] >= {DB}
        assert DB not in agent.peers.settled[WEB]
        agent.peers.unknown = set()
        agent.reconciler.peers_known()
        await waiting
        assert agent.in_force(WEB) == {port(): ALLOW, port(peer=DB): DENY}
        assert DB in agent.peers.settled[WEB]
        agent.reconciler.release(WEB)
        await until(lambda: not agent.peers.announced)


async def test_policies_changed_together_fetch_peer_ips_concurrently() -> None:
    agent = Agent()
    agent.peers.unknown = {OTHER}
    async with running(*agent.loops):
        for identity in (WEB, DB):
            agent.reconciler.ensure(identity)
        agent.resolve(5, web={port(peer=OTHER): ALLOW}, db={port(peer=OTHER): ALLOW})
        await until(lambda: len(agent.peers.announced) == 2)
        await turns()
        assert agent.reconciler.realised == {}
        agent.peers.unknown = set()
        agent.reconciler.peers_known()
        await until(lambda: agent.reconciler.realised == {WEB: 5, DB: 5})


async def test_isolated_container_is_locked_down_while_policy_component_ignores_networks() -> None:
    agent, marked = Agent(), {port(): ALLOW, NETWORK_MARK: DENY}
    async with running(*agent.loops):
        agent.reconciler.set_isolation(WEB, is_required=True)
        agent.reconciler.ensure(WEB)
        for sequence in (5, 7):  # before an upgrade, and after a rollback
            agent.resolve(sequence, web={port(): ALLOW})
            with pytest.raises(NetworksNotIsolated):
                await agent.reconciler.wait_realised(WEB, Revision(sequence))
            assert (agent.in_force(WEB), agent.reconciler.locked_down) == ({}, [WEB])
            agent.resolve(sequence + 1, web=marked)
            await until(lambda: agent.in_force(WEB) == marked)
