"""A node keeps the denials that a flagged revision lifts, until other nodes have caught up."""

import pytest

from cilia.contracts.ids import Identity, Revision
from cilia.contracts.realisation import Grants, LaggingPeers, PeerLimits, Postponed
from cilia.model.policy.engine.verdict import decide
from tests.unit.agent.core.policy.fake_maps import FakePolicyMaps
from tests.unit.agent.core.policy.test_reconciler import ALLOW, WEB, Agent, left, port
from tests.unit.agent.loops import running, until

CLIENT = Identity(400)
OLD = {port(80, CLIENT): ALLOW, port(81, CLIENT): ALLOW}
NEW = {port(number): ALLOW for number in (81, 82, 83)}
DENIES_83 = PeerLimits((WEB,), False, (CLIENT,), ((0, 0, 0, 0), (6, 83, 16, 15)))


@pytest.fixture
def agent():
    agent = Agent(FakePolicyMaps({1: (WEB, left(OLD))}))
    agent.reconciler.ensure(WEB)
    agent.table.latest_caution = 5
    return agent


def open_ports(agent, peer=CLIENT):
    entries = agent.in_force(WEB)
    return [each for each in range(80, 85) if decide(entries, peer, egress=False, protocol=6, port=each).allowed]


async def test_withdrawals_do_not_wait_for_a_silent_policy_component(agent):
    async with running(*agent.loops):
        agent.resolve(5, web=NEW)
        await until(lambda: agent.acknowledged)
        assert (agent.asked[0], open_ports(agent), open_ports(agent, 401)) == ((Grants(WEB, False),), [81], [])
        assert agent.reconciler.postponements.state == Postponed(Revision(0), is_for_all_pods=True)
        agent.lagging = LaggingPeers(Revision(5))
        await agent.reconciler.wait_permissions()
        assert (agent.in_force(WEB), agent.reconciler.postponements.state) == (NEW, None)


async def test_only_flows_that_a_lagging_peer_denies_stay_closed(agent):
    agent.lagging = LaggingPeers(Revision(5), Revision(5), (DENIES_83,))
    async with running(*agent.loops):
        agent.resolve(5, web=NEW)
        await until(lambda: agent.acknowledged)
        assert (open_ports(agent), open_ports(agent, 401)) == ([81, 82], [81, 82, 83])
        assert agent.reconciler.postponements.state == Postponed(Revision(5))
        assert CLIENT in agent.peers.settled[WEB], "the denial needs the peer's addresses"
        agent.lagging = LaggingPeers(Revision(5))
        await until(lambda: agent.in_force(WEB) == NEW)
        assert agent.acknowledged == [{WEB: 5}, {}]


async def test_response_about_a_later_policy_lifts_no_denial_of_an_earlier_one(agent):
    agent.lagging = LaggingPeers(Revision(7), Revision(7))
    async with running(*agent.loops):
        agent.resolve(5, web=NEW)
        await until(lambda: agent.acknowledged)
        assert open_ports(agent) == [81]
        agent.resolve(7, web=NEW)
        await until(lambda: agent.in_force(WEB) == NEW)


async def test_policy_that_only_withdraws_is_activated_without_a_request(agent):
    async with running(*agent.loops):
        agent.resolve(5, web={port(81, CLIENT): ALLOW})
        await until(lambda: agent.acknowledged)
        assert (open_ports(agent), agent.asked) == ([81], [])
