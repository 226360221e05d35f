"""A policy that does not fit into the map still withdraws permissions."""

import pytest

from cilia.abi.enums import FamilyRule, PolicyPrecedence, TierBits
from cilia.contracts.ids import Identity
from cilia.contracts.tables import FIRST_PEER_SET, PolicyEntry, PolicyKey
from cilia.model.policy.engine.verdict import StateLookup
from services.agent.core.policy.withdrawal import without_withdrawn
from tests.unit.agent.core.policy.fake_maps import FakePolicyMaps
from tests.unit.agent.core.policy.test_reconciler import ALLOW, WEB, Agent, left, many, port
from tests.unit.agent.core.policy.test_shared_sets import LIMITED, publish
from tests.unit.agent.loops import running, until

DENY = PolicyEntry(True, PolicyPrecedence.DENY.value)
FRIEND, FOE = 400, 401


def everything(peer):
    return PolicyKey(False, Identity(peer), 0, 0, 0)


def in_set(number, ports, *peers):
    members = dict.fromkeys(map(everything, peers), PolicyEntry(False, 0, peer_set=FIRST_PEER_SET + number))
    return members | {port(each, FIRST_PEER_SET + number): ALLOW for each in ports}


@pytest.mark.parametrize(
    ("old", "new", "kept", "free"),
    [
        (many(3), many(9, 1001), many(2, 1001), 0),
        (in_set(1, (80, 81), FRIEND, FOE), in_set(2, range(81, 90), FRIEND, FOE), in_set(1, (81,), FRIEND, FOE), 0),
        (
            in_set(1, (80, 81), FRIEND, FOE),
            in_set(2, range(80, 90), FRIEND),
            in_set(1, (80, 81), FRIEND) | {everything(FOE): DENY},
            0,
        ),
        (many(2), many(9) | {everything(FOE): DENY}, many(2) | {everything(FOE): DENY}, 1),
        (many(2), many(9) | {everything(FOE): DENY}, {}, 0),
    ],
    ids=["port", "port of a set", "member of a set", "new denial", "no entry for a new denial"],
)
async def test_full_policy_map_loses_withdrawn_permissions_and_keeps_the_others(old, new, kept, free):
    agent = Agent(FakePolicyMaps({1: (WEB, left(old))}, capacity=len(old) + free))
    agent.reconciler.ensure(WEB)
    async with running(*agent.loops):
        agent.resolve(5, web=new)
        await until(lambda: agent.reconciler.refused and not agent.reconciler.cleanups.busy)
        assert (agent.in_force(WEB), agent.acknowledged) == (kept, [])
        assert agent.maps.kernel.version(1).revision == 4, "open flows are evaluated again"
        assert agent.reconciler.entries == agent.maps.kernel.count() == len(kept)


def test_enforced_denial_of_one_address_family_replaces_an_audited_one():
    def denying_ipv4(*, audit):
        bits = TierBits.ENTRY | TierBits.PEER
        return {
            everything(FOE): PolicyEntry(True, bits | TierBits.BY_FAMILY | 0x100, audit=audit),
            PolicyKey(False, Identity(FOE), FamilyRule.PROTOCOL, 3, 0): PolicyEntry(False, bits | 1),
        }

    old = denying_ipv4(audit=True)
    kept = without_withdrawn(old, denying_ipv4(audit=False))
    verdicts = (StateLookup(each).decide(FOE, egress=False, protocol=6, port=80) for each in (old, kept))
    assert [each.allowed for each in verdicts] == [True, False]


async def test_shared_set_that_outgrows_the_map_still_loses_members():
    agent = Agent(FakePolicyMaps(capacity=10))
    agent.reconciler.ensure(WEB)
    async with running(*agent.loops):
        agent.resolve(5, web=LIMITED)
        await publish(agent, 5, 3)
        await publish(agent, 6, *[1] * 20)
        await until(lambda: agent.reconciler.refused)
        (number,) = agent.reconciler.refused
        assert [each.precedence for each in agent.in_force(number).values()] == [1]
        assert agent.reconciler.is_enforced(WEB)
