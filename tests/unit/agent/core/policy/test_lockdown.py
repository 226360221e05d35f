"""With lockdown, an identity whose policy does not fit loses all traffic until it fits."""

from unittest.mock import AsyncMock

import pytest

from cilia.contracts.agent import AwaitAddresses, AwaitPolicy, EndpointState, PolicyEnforced, RuleNeeds
from cilia.contracts.host_policy import HOST_VERSIONS
from cilia.contracts.ids import Identity
from cilia.contracts.messages import Empty
from cilia.contracts.tables import SubjectKey
from cilia.runtime.errors import Refused
from tests.unit.agent.core.api.test_calls import Setting
from tests.unit.agent.core.endpoint.node import request
from tests.unit.agent.core.policy.fake_maps import FakePolicyMaps
from tests.unit.agent.core.policy.test_reconciler import DB, WEB, Agent, left, many
from tests.unit.agent.core.policy.test_shared_sets import LIMITED, publish
from tests.unit.agent.loops import running, until
from tests.unit.agent.tables import turns


@pytest.fixture
def agent():
    agent = Agent(FakePolicyMaps({1: (WEB, left(many(2))), 2: (DB, left(many(3)))}, capacity=10))
    agent.reconciler.locks_down = True
    for each in (WEB, DB):
        agent.reconciler.ensure(each)
    return agent


async def test_policy_map_overflow_locks_down_only_affected_identity_until_policy_fits(agent):
    async with running(*agent.loops):
        agent.resolve(5, web=many(9), db=many(3))
        await until(lambda: agent.maps.kernel.count() == 3)
        assert (agent.reconciler.locked_down, agent.in_force(WEB), agent.in_force(DB)) == ([WEB], {}, many(3))
        assert agent.maps.kernel.version(1).revision == 4, "open flows are evaluated again"
        assert agent.acknowledged == [{DB: 5}]
        agent.reconciler.release(DB)
        await until(lambda: agent.acknowledged[-1] == {WEB: 5})
        assert (agent.reconciler.locked_down, agent.in_force(WEB)) == ([], many(9))


async def test_policy_that_fits_map_only_after_removing_old_version_is_enforced(agent):
    async with running(*agent.loops):
        agent.resolve(5, web=many(7))
        await until(lambda: agent.in_force(WEB) == many(7))


async def test_policy_map_entries_pending_removal_cause_no_overflow_lockdown(agent):
    async with running(*agent.loops):
        await turns()
        agent.grace.clear()
        agent.resolve(5, db=many(3, 2000))
        await until(lambda: agent.reconciler.cleanups.entries)
        agent.resolve(6, web=many(4))
        await until(lambda: agent.reconciler.refused)
        assert agent.in_force(WEB) == many(2)
        agent.grace.set()
        await until(lambda: agent.in_force(WEB) == many(4))


async def test_policy_map_overflow_by_shared_peer_list_locks_down_identities_using_it(agent):
    async with running(*agent.loops):
        agent.resolve(5, web=LIMITED)
        await publish(agent, 5, 1)
        await publish(agent, 6, *[1] * 20)
        await until(lambda: agent.reconciler.locked_down == [WEB] and not agent.reconciler.cleanups.busy)
        await publish(agent, 7, 1)
        await until(lambda: agent.reconciler.is_enforced(WEB))


async def test_wait_for_policy_fails_with_reason_during_map_overflow_lockdown(agent):
    """``--wait`` ends when a node acknowledges the revision, or answers ``policy-wait``."""
    api = Setting(agent.reconciler)
    async with running(*agent.loops):
        agent.resolve(5, web=many(9), db=many(3))
        await until(lambda: agent.reconciler.locked_down and not agent.reconciler.cleanups.busy)
        with pytest.raises(Refused) as refused:
            await api.call("policy-wait", AwaitPolicy(5, 30))
        listed = await api.call("policy-wait", AwaitPolicy(5, 30, RuleNeeds()))
        assert listed.obstacles == {WEB: refused.value.problem.message}
        assert not any(WEB in each for each in agent.acknowledged)
        pod = await api.call("endpoint-create", request("web"))
        assert (pod.state, pod.policy_problem) == (EndpointState.WAITING_FOR_POLICY, refused.value.problem.message)
        agent.resolve(6, web=many(2), db=many(3))
        await until(lambda: any(each.get(WEB) == 6 for each in agent.acknowledged))
        assert await api.call("policy-wait", AwaitPolicy(6, 30)) == PolicyEnforced()


@pytest.mark.parametrize("entries", [0, 20], ids=["unknown", "too large"])
async def test_host_version_keeps_its_entries_and_is_never_locked_down(entries):
    version = Identity(HOST_VERSIONS.start)
    agent = Agent(FakePolicyMaps({1: (version, left(many(2)))}, capacity=10))
    agent.reconciler.locks_down = True
    agent.reconciler.ensure(version)
    async with running(*agent.loops):
        rows = {SubjectKey(version, key): entry for key, entry in many(entries).items()}
        agent.table.commit(rows, (), sequence=5, shard=str(version))
        await until(lambda: agent.acknowledged or agent.reconciler.refused)
        assert (agent.in_force(version), agent.reconciler.locked_down) == (many(2), [])


async def test_pending_host_version_that_does_not_fit_holds_back_no_pod():
    version, agent = Identity(HOST_VERSIONS.start), Agent(FakePolicyMaps({}, capacity=10))
    agent.reconciler.ensure(version)
    async with running(*agent.loops):
        rows = {SubjectKey(version, key): entry for key, entry in many(20).items()}
        agent.table.commit(rows, (), sequence=5, shard=str(version))
        await agent.reconciler.wait_revision(5)
        assert version in agent.reconciler.refused
        api = Setting(agent.reconciler)
        api.ipcache.peers = AsyncMock()
        assert await api.call("addresses-wait", AwaitAddresses((), WEB, 30, 5)) == Empty()
