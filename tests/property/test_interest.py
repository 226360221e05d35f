"""Tests that a node reaches the same verdicts when it knows only the addresses that its policy
selects.
"""

from hypothesis import HealthCheck, given, settings

from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity
from cilia.model.policy.engine.events import Event, IdentityPut, IdentityRemoved
from cilia.model.policy.engine.verdict import StateLookup
from services.agent.core.policy.peers import distinguished_peers
from tests.property.examples import examples
from tests.property.test_policy import NUMBERING, PODS, REMOTE_PODS, UNKNOWN_PODS, histories, look_up, play

NOBODY = Identity(1 << 24 | 999)
"""Whom only what is for any peer concerns."""
PORTS = (0, 79, 80, 443, 8080, 65_535)
PACKETS = [(protocol, port) for protocol in (6, 17) for port in PORTS] + [(1, 8), (132, 80)]


@settings(max_examples=examples(150), deadline=None, suppress_health_check=list(HealthCheck))
@given(histories)
def test_pods_not_selected_by_policy_get_same_verdict_as_unknown_pod(history: list[list[Event]]) -> None:
    engine, _, _ = play(history)
    pods = [
        Identity(Reserved.INIT),
        *(identity for identity in map(Identity, (*PODS, *REMOTE_PODS)) if identity in engine.labels),
    ]
    for subject in engine.subjects:
        state = engine.map_state(subject)
        known, lookup = distinguished_peers(state.items()), look_up(engine, subject)
        assert known.isdisjoint(UNKNOWN_PODS)
        for peer in pods:
            taken_for = peer if peer in known else NUMBERING.unknown_pod_of(peer) or Identity(Reserved.POD)
            for egress in (False, True):
                for protocol, port in PACKETS:
                    exact = lookup.decide(peer, egress=egress, protocol=protocol, port=port)
                    taken = lookup.decide(taken_for, egress=egress, protocol=protocol, port=port)
                    assert (taken.allowed, taken.audited, taken.cookie) == (exact.allowed, exact.audited, exact.cookie)


@settings(max_examples=examples(150), deadline=None, suppress_health_check=list(HealthCheck))
@given(histories)
def test_unknown_pod_gets_no_more_access_than_its_labels_allow(history: list[list[Event]]) -> None:
    engine, _, _ = play(history)
    known = {
        subject: StateLookup(engine.map_state(subject), rows_of_set=engine.map_state) for subject in engine.subjects
    }
    for peer in filter(engine.labels.__contains__, map(Identity, PODS)):
        labels = engine.labels[peer]
        engine.apply([IdentityRemoved(peer)])
        for subject in engine.subjects:
            before = StateLookup(engine.map_state(subject), rows_of_set=engine.map_state)
            for egress in (False, True):
                for protocol, port in PACKETS:
                    allowed, for_anybody, due = (
                        lookup.decide(who, egress=egress, protocol=protocol, port=port).allowed
                        for lookup, who in ((before, peer), (before, NOBODY), (known[subject], peer))
                    )
                    assert due or for_anybody or not allowed
        engine.apply([IdentityPut(peer, labels)])
