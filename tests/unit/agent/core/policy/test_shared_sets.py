"""A shared peer set is in the kernel for as long as an enforced policy refers to it."""

import pytest

from cilia.contracts.shared_sets import REFERENCE_KEYS, word_entry, word_key
from cilia.contracts.tables import EVERY_POD, FIRST_PEER_SET, PolicyEntry, SubjectKey
from tests.unit.agent.core.policy.fake_maps import FakePolicyMaps
from tests.unit.agent.core.policy.test_reconciler import ALLOW, DB, DENY, OTHER, WEB, Agent, left, port
from tests.unit.agent.loops import running, until
from tests.unit.agent.tables import turns

SET, REFERENCE = FIRST_PEER_SET + 7, REFERENCE_KEYS[0]
LIMITED = {port(peer=EVERY_POD): ALLOW, REFERENCE: PolicyEntry(False, 0, SET)}


def bitmap(*words):
    return {word_key(index): word_entry(bits) for index, bits in enumerate(words)}


async def publish(agent, sequence, *words):
    await until(lambda: str(SET) in agent.table.interest)
    rows = {SubjectKey(SET, key): entry for key, entry in bitmap(*words).items()}
    agent.table.commit(rows, agent.table.rows(str(SET)).keys() - rows.keys(), sequence=sequence, shard=str(SET))
    await turns()


def members(agent, subject):
    return agent.maps.kernel.entries[divmod(agent.in_force(subject)[REFERENCE].precedence, 2)]


async def test_identities_share_one_bpf_copy_of_common_policy_peer_list():
    agent = Agent()
    async with running(*agent.loops):
        for each in (WEB, DB):
            agent.reconciler.ensure(each)
        agent.resolve(5, web=LIMITED, db=LIMITED)
        await publish(agent, 4)  # from a replica that is behind
        assert not agent.in_force(WEB)
        await publish(agent, 5, 1, 2)
        assert members(agent, WEB) == members(agent, DB) == bitmap(1, 2)
        assert (agent.reconciler.entries, agent.reconciler.wanted) == (6, 2)
        await publish(agent, 6, 3)
        assert members(agent, WEB) == bitmap(3)
        assert agent.acknowledged[-1] == {SET: 6}


async def test_deleted_shared_peer_list_stays_in_policy_map_until_next_policy_update():
    located = LIMITED | {REFERENCE: PolicyEntry(False, 2 << 1, SET)}
    agent = Agent(FakePolicyMaps({1: (WEB, left(located)), 2: (SET, left(bitmap(1)))}))
    agent.reconciler.ensure(WEB)
    async with running(*agent.loops):
        agent.peers.unknown.add(OTHER)
        agent.resolve(6, web={port(peer=OTHER): ALLOW})
        await publish(agent, 6)
        assert members(agent, WEB) == bitmap(1)
        agent.peers.unknown.clear()
        agent.reconciler.peers_known()
        await until(lambda: not agent.reconciler.slot(SET))
    assert agent.maps.kernel.count() == 1
    assert agent.acknowledged[-1] == {SET: 0}


@pytest.mark.parametrize(("entry", "revision"), [(ALLOW, 1), (DENY, 2)])
async def test_identity_joining_policy_peer_list_reevaluates_flows_only_if_it_can_lose_access(entry, revision):
    agent = Agent()
    async with running(*agent.loops):
        slot = agent.reconciler.ensure(WEB)
        agent.resolve(5, web=LIMITED | {port(22, EVERY_POD): entry})
        await publish(agent, 5, 1)
        await publish(agent, 6, 3)
    assert agent.maps.kernel.version(slot).revision == revision


@pytest.mark.parametrize("limit", [{"slots": 3}, {"capacity": 5}])
async def test_policy_is_rejected_until_its_shared_peer_list_fits_policy_map(limit):
    agent = Agent(FakePolicyMaps(**limit))
    async with running(*agent.loops):
        for each in (WEB, DB):
            agent.reconciler.ensure(each)
        agent.resolve(4, db={port(each): ALLOW for each in range(4)})
        agent.table.commit({SubjectKey(SET, key): row for key, row in bitmap(1, 2).items()}, shard=str(SET))
        await turns()
        agent.resolve(5, web=LIMITED)
        await until(lambda: WEB in agent.reconciler.refused)
        assert not agent.in_force(WEB)
        agent.reconciler.release(DB)
        await until(lambda: not agent.reconciler.refused)
        assert members(agent, WEB) == bitmap(1, 2)
