"""Entries between two policies give the verdicts that they promise, for drawn clusters."""

from collections import Counter
from itertools import cycle, product
from random import Random

import pytest

from cilia.abi.enums import TierBits
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity
from cilia.model.entries.access import Limits, PeerTables, covering
from cilia.model.entries.kept_denials import OTHER_PODS, PolicyChange
from cilia.model.policy.engine.events import PolicyPut, PolicyRemoved
from cilia.model.policy.engine.selectors import selects
from cilia.model.policy.engine.shifts import Shift
from cilia.model.policy.engine.verdict import StateLookup
from services.agent.core.policy.withdrawal import without_withdrawn
from tests.property.examples import examples
from tests.property.test_tiers import PORTS, draw_cluster, parties_of

FLOWS = [*product((False, True), (6, 17), (*PORTS, 82)), (False, 47, 0), (True, 47, 0)]
SEEDS = range(examples(8))


class Change:
    """A drawn cluster's entries under two random subsets of its policies."""

    def __init__(self, pick):
        world = draw_cluster(pick)
        self.engine = engine = world.engine
        self.parties = [*parties_of(world)]
        self.pods = sorted(
            {each.peer.identity for each in self.parties if each.kind == "pod" and not each.peer.cluster}
        )
        remote = [each.peer for each in self.parties if each.peer.cluster]
        self._unknown = {each.identity: world.find(f"pod of {each.cluster}").identity for each in remote}
        policies = [each for _, each in sorted(engine.policies.items()) if each.specs]
        first = {each.key for each in policies if pick.random() < 0.5}
        flipped = pick.sample(policies, min(len(policies), pick.choice((1, 1, 2, 8))))
        self.shift, states = Shift(), []
        for each in flipped:
            self.shift.add_change(*((each.specs, ()) if each.key in first else ((), each.specs)))
        for keys in (first, first ^ {each.key for each in flipped}):
            engine.apply([PolicyPut(each) if each.key in keys else PolicyRemoved(each.key) for each in policies])
            states.append({pod: dict(engine.map_state(pod)) for pod in self.pods})
        self.old, self.new = states

    def decider(self, entries, ip_version=4):
        lookup = StateLookup(entries, self._unknown.get, ip_version=ip_version)
        return lambda peer, egress, protocol, port, names=(): lookup.decide(
            peer, egress=egress, protocol=protocol, port=port, names=names
        )


def changes(seed):
    pick = Random(seed)
    return (Change(pick) for _ in range(4))


def has_one_family(*verdicts):
    return any(each.tier_bits & TierBits.BY_FAMILY for each in verdicts)


@pytest.mark.parametrize("seed", SEEDS)
def test_keeping_all_denials_allows_pods_exactly_what_both_policies_allow(seed):
    for change in changes(seed):
        for subject in change.pods:
            states = change.old[subject], change.new[subject]
            old, new, both = map(change.decider, (*states, PolicyChange(*states).keep_denials(None).entries))
            stricter = change.decider(states[0], ip_version=0)
            for peer, flow in product(
                {each.peer.identity for each in change.parties} | {Identity(Reserved.POD)}, FLOWS
            ):
                was, now, got = old(peer, *flow), new(peer, *flow), both(peer, *flow)
                is_kept = not was.allowed and (peer in change.pods or peer == Reserved.POD)
                assert not got.allowed or (now.allowed and not is_kept), (subject, peer, flow)
                if was.allowed and not stricter(peer, *flow).allowed:
                    continue  # the other family's denial is kept for both
                if not has_one_family(was, now):
                    assert got.allowed == (now.allowed and not is_kept), (subject, peer, flow)
                    assert not got.allowed or (got.layer7, got.is_authenticated) == (now.layer7, now.is_authenticated)


@pytest.mark.parametrize("seed", SEEDS)
def test_denials_kept_for_lagging_peers_stop_exactly_the_flows_that_those_limit(seed):
    for change in changes(seed):
        lagging = change.pods[::2]
        for subject in change.pods:
            limits = {}
            for egress in (False, True):
                tables = {peer: PeerTables(change.new[peer], egress=not egress) for peer in lagging}
                limits[egress] = {peer: each.limits_by_cell(each.table_of(subject)) for peer, each in tables.items()}
            states = change.old[subject], change.new[subject]
            old, new, kept = map(change.decider, (*states, PolicyChange(*states).keep_denials(limits).entries))
            stricter = change.decider(states[0], ip_version=0)
            for peer in change.pods:
                theirs = change.decider(change.new[peer])
                for egress, protocol, port in FLOWS:
                    flow, other = (egress, protocol, port), theirs(subject, not egress, protocol, port)
                    by_cell = limits[egress].get(peer, {})
                    found = next((by_cell[each] for each in covering((protocol, port, 16)) if each in by_cell), 0)
                    assert not (found and kept(peer, *flow).allowed) or old(peer, *flow).allowed, (subject, peer, flow)
                    if found and old(peer, *flow).allowed and not stricter(peer, *flow).allowed:
                        continue  # the other family's denial is kept for both
                    if not has_one_family(old(peer, *flow), new(peer, *flow), other):
                        assert peer not in lagging or (found is Limits.DENIED) == (not other.allowed)
                        expected = new(peer, *flow).allowed and (old(peer, *flow).allowed or not found)
                        assert kept(peer, *flow).allowed == expected, (subject, peer, flow)


@pytest.mark.parametrize("seed", SEEDS)
def test_shift_and_gainers_include_every_changed_verdict_between_pods(seed):
    for change in changes(seed):
        for subject in change.pods:
            old, new = change.decider(change.old[subject]), change.decider(change.new[subject])
            directions = PolicyChange(change.old[subject], change.new[subject]).directions
            granted = {egress for each, egress in change.shift.grants if selects(each, change.engine.peer(subject))}
            for peer, flow in product(change.pods, FLOWS):
                was, now = old(peer, *flow), new(peer, *flow)
                if was.allowed and not now.allowed:
                    assert flow[0] in change.shift.withdrawals
                elif now.allowed and not was.allowed:
                    assert flow[0] in granted
                    assert {peer, OTHER_PODS} & directions[flow[0]].gainers


@pytest.mark.parametrize("seed", sorted({*SEEDS, 11, 41}))  # those two withdraw rules that require authentication
def test_withdrawal_from_a_full_map_allows_nothing_that_either_policy_denies(seed):
    kept_flows = Counter()
    for change in changes(seed):
        for subject, ip_version in zip(change.pods, cycle((4, 6))):
            states = change.old[subject], change.new[subject]
            entries = without_withdrawn(*states)
            old, new, left = (change.decider(each, ip_version) for each in (*states, entries))
            assert without_withdrawn(states[0], states[0]) == states[0]
            assert len(without_withdrawn(entries, states[1])) <= len(entries)
            for party, flow in product({(each.peer.identity, each.names) for each in change.parties}, FLOWS):
                was, now, got = (each(party[0], *flow, party[1]) for each in (old, new, left))
                assert not got.allowed or (was.allowed and now.allowed), (subject, party, flow)
                kept_flows[got.allowed] += was.allowed and now.allowed
    assert kept_flows[True] > kept_flows[False]
