"""Tests that policy explanations agree with the computed policy map entries on every flow."""

from functools import cache
from itertools import product

from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.ids import Identity
from cilia.model.policy.engine.events import Event, PolicyPut, PolicyRemoved
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.explanation import explain_side
from cilia.model.policy.explain.flow_ends import end_of_identity
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.language.parse import parse_policies
from tests.property.examples import examples
from tests.property.test_policy import NUMBERING, UNKNOWN_PODS, edges, histories, look_up, play, protocols

FLOWS = [(protocol, port) for protocol in (6, 17) for port in (0, 1, 80, 443, 65_535)]


@settings(max_examples=examples(60), deadline=None)
@given(histories, st.lists(st.tuples(protocols, edges), min_size=1, max_size=3))
def test_policy_explanation_matches_policy_map_verdict(
    history: list[list[Event]], probes: list[tuple[int, int]]
) -> None:
    engine, world, _ = play(history)
    ends = {Identity(number): end_of_identity(engine, Identity(number), "x") for number in world.model().workloads}
    judge = Evaluator(engine)
    for subject in engine.subjects:
        state = look_up(engine, subject)
        for peer, end in ends.items():
            for protocol, port in [*probes, (1, 8)]:
                for egress in (False, True):
                    side = explain_side(judge, ends[subject], end, Packet(protocol, port), egress=egress)
                    verdict = state.decide(peer, egress=egress, protocol=protocol, port=port)
                    assert (side.allowed, side.audited) == (verdict.allowed, verdict.audited), (side, verdict)
                    assert all(near.mismatches for near in side.nearest), side


@settings(max_examples=examples(25), deadline=None)
@given(histories, st.tuples(protocols, st.sampled_from([1, 80, 443, 65_535])))
def test_suggested_policy_allows_flow_and_revokes_nothing(history: list[list[Event]], probe: tuple[int, int]) -> None:
    engine, world, _ = play(history)
    packet = Packet(*probe)
    ends = {Identity(number): end_of_identity(engine, Identity(number), "x") for number in world.model().workloads}
    states = {subject: engine.map_state(subject) for subject in engine.subjects}

    @cache
    def passing(subject: Identity) -> list[tuple[Identity, bool, tuple[int, int]]]:
        before, flows = StateLookup(states[subject], NUMBERING.unknown_pod_of), product(ends, (False, True), FLOWS)
        return [
            (each, way, (protocol, port))
            for each, way, (protocol, port) in flows
            if before.decide(each, egress=way, protocol=protocol, port=port).allowed
        ]

    judge = Evaluator(engine)
    for subject, peer, egress in product(states, ends, (False, True)):
        side = explain_side(judge, ends[subject], ends[peer], packet, egress=egress)
        if not side.suggestion:
            assert side.allowed or side.because == "rule" or peer in UNKNOWN_PODS
            continue
        (proposed,) = parse_policies(side.suggestion)
        changes = engine.apply([PolicyPut(proposed.policy)])
        opened = look_up(engine, subject).decide(peer, egress=egress, protocol=packet.protocol, port=packet.port)
        assert opened.allowed, side.suggestion
        for other in changes.keys() & states.keys():
            after = look_up(engine, other)
            for each, way, (protocol, port) in passing(other):
                still = after.decide(each, egress=way, protocol=protocol, port=port)
                assert still.allowed, (side.suggestion, other, each, way, protocol, port)
        engine.apply([PolicyRemoved(proposed.key)])
        assert {each: engine.map_state(each) for each in states} == states
