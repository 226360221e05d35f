"""Tests that DNS-matching automata are written before their policy is activated, and kept while
needed.
"""

from cilia.abi import maps
from cilia.contracts.tables import BY_NAME, DNS_PROTOCOLS, PolicyEntry, PolicyKey
from cilia.model.policy.engine.mapstate import ALLOW, Match, RuleEntry
from cilia.model.policy.engine.names import merge_names
from laboratory.wait import wait_until
from services.agent.core.policy.automaton_maps import AutomatonMaps, automaton_id, entry_for, pack_automaton
from tests.unit.agent.core.policy.fake_maps import FakePolicyMaps
from tests.unit.agent.core.policy.test_reconciler import DB, WEB, Agent
from tests.unit.agent.loops import running
from tests.unit.agent.maps import FakeObjects
from tests.unit.agent.tables import turns

HTTPS, DNS = PolicyKey(True, BY_NAME, 6, 443, 16), PolicyKey(True, 0, DNS_PROTOCOLS[6], 53, 16)
ONE, TWO, THREE = (PolicyEntry(False, 1, 7, names=((name, 7),)) for name in ("*.one.test", "two.test", "three.test"))


def ids(*entries):
    return {automaton_id(entry.names) for entry in entries}


async def enforce(agent, sequence, **policies):
    identities = [{"web": WEB, "db": DB}[name] for name in policies]
    for identity in identities:
        agent.reconciler.ensure(identity)
    agent.resolve(sequence, **policies)
    await wait_until(lambda: all(agent.reconciler.realised.get(each) == sequence for each in identities))


async def test_dns_pattern_matcher_is_in_bpf_map_before_and_while_policies_use_it():
    agent, present = Agent(), []
    agent.reconciler.dns_rules_changed.subscribe(lambda: present.append(agent.automaton_maps.ids()))
    async with running(*agent.loops):
        await enforce(agent, 1, web={HTTPS: ONE, DNS: ONE}, db={HTTPS: ONE})
        assert (present, agent.reconciler.dns_ports()) == ([ids(ONE)], {53})
        assert agent.reconciler.read(DB)[HTTPS].names == ONE.names
        agent.grace.clear()
        await enforce(agent, 2, web={HTTPS: TWO}, db={})
        await turns()
        assert (agent.automaton_maps.ids(), agent.reconciler.dns_ports()) == (ids(ONE, TWO), set())
        agent.grace.set()
        await wait_until(lambda: agent.automaton_maps.ids() == ids(TWO))
        agent.reconciler.release(WEB)
        await wait_until(lambda: not agent.automaton_maps.ids())


async def test_old_names_stay_allowed_until_more_dns_patterns_fit_bpf_map():
    agent, more = (
        Agent(objects=FakeObjects(cilia_dns_patterns=5)),
        PolicyEntry(False, 1, 7, names=ONE.names + THREE.names),
    )
    async with running(*agent.loops):
        await enforce(agent, 1, web={HTTPS: ONE}, db={HTTPS: TWO})
        agent.resolve(2, web={HTTPS: more})
        await wait_until(lambda: WEB in agent.reconciler.refused)
        assert "cilia_dns_patterns" in str(agent.reconciler.refused[WEB])
        assert agent.in_force(WEB) == {HTTPS: entry_for(*ids(ONE))}
        assert agent.automaton_maps.ids() == ids(ONE, TWO)
        await enforce(agent, 3, db={})
        await wait_until(lambda: agent.automaton_maps.ids() == ids(more))
    assert not agent.reconciler.refused


async def test_restarted_agent_without_nats_keeps_enforced_dns_patterns():
    objects = FakeObjects()
    first = Agent(objects=objects)
    async with running(*first.loops):
        await enforce(first, 1, web={DNS: ONE})
    AutomatonMaps(objects.loaded).write(*ids(TWO), pack_automaton(TWO.names))
    second = Agent(FakePolicyMaps({1: (WEB, first.reconciler.slot_policies()[1])}), objects)
    second.reconciler.ensure(WEB)
    async with running(*second.loops):
        await wait_until(lambda: second.automaton_maps.ids() == ids(ONE))
    assert second.reconciler.dns_ports() == {53}


async def test_externally_changed_dns_pattern_matcher_map_is_repaired():
    objects = FakeObjects()
    agent, states = Agent(objects=objects), objects.map(maps.DNS_STATES)
    async with running(*agent.loops):
        await enforce(agent, 1, web={HTTPS: ONE})
        before = dict(states.items())
        assert await agent.automata.check_drift() == []
        states.delete(min(before))
        assert [drift.part for drift in await agent.automata.check_drift()] == ["name patterns"]
        await wait_until(lambda: dict(states.items()) == before)
        assert await agent.automata.check_drift() == []


async def test_truncated_dns_pattern_list_is_rejected_with_reason():
    patterns = tuple(f"{number}.{'x' * 60}.{'y' * 60}.example.com" for number in range(5000))
    (cut,) = merge_names([RuleEntry(Match(True, 6, 443, 16), ALLOW, "policy", 1, patterns)]).values()
    assert len(cut.names) < len(patterns)
    agent = Agent()
    async with running(*agent.loops):
        await enforce(agent, 1, web={HTTPS: ONE})
        agent.resolve(2, web={HTTPS: cut})
        await wait_until(lambda: agent.reconciler.refused)
        assert "more than 400,000 bytes" in str(agent.reconciler.refused[WEB])
        assert (agent.reconciler.realised[WEB], agent.in_force(WEB)) == (1, {}), "the old name was withdrawn"
        await enforce(agent, 3, web={HTTPS: TWO})
        assert not agent.reconciler.refused
