"""Tests that the agent's event log stays ordered and within its size limits."""

from itertools import count

import msgspec

from cilia.contracts.agent_events import AgentEventKind, AgentEvents
from cilia.contracts.ids import NodeName
from cilia.contracts.labels import MAX_LABEL_LENGTH, MAX_LABELS
from services.agent.core.events.log import EventLog
from tests.fakes.bus import MAX_BYTES

NODE = NodeName("n1")


def test_agent_events_stay_ordered_when_clock_jumps_back() -> None:
    log, kinds = EventLog(NODE, count(100, -1).__next__), [*reversed(AgentEventKind), *AgentEventKind]
    for kind in kinds:
        log.add(kind)
    for sequence in range(len(kinds) + 1):
        assert [event.kind for event in log.after(sequence)] == kinds[sequence:]


def test_agent_event_flood_evicts_only_oldest_events_of_same_kind() -> None:
    log = EventLog(NODE)
    log.add(AgentEventKind.NODE_UNREACHABLE, "n2")
    for revision in range(5000):
        log.add(AgentEventKind.POLICY_REALISED, number=revision)
    rare, *frequent = log.after(0)
    assert rare.subject == "n2"
    assert 100 < len(frequent) < 500
    assert [event.number for event in frequent] == [*range(5000 - len(frequent), 5000)]


def test_largest_agent_events_fit_into_one_nats_message() -> None:
    log = EventLog(NODE)
    for kind in [*AgentEventKind] * 20:
        log.add(kind, labels=("\U00010000" * MAX_LABEL_LENGTH,) * MAX_LABELS, detail="\0" * 100_000)
    assert {event.kind for event in log.after(0)} == set(AgentEventKind)
    assert len(msgspec.json.encode(AgentEvents(NODE, log.after(0)))) < MAX_BYTES


def test_labels_over_agent_event_size_limit_are_omitted_and_counted() -> None:
    log = EventLog(NODE)
    log.add(AgentEventKind.ENDPOINT_CREATED, labels=("a" * 1000,) * 5, detail="identity 7")
    assert [(len(event.labels), event.detail) for event in log.after(0)] == [(2, "identity 7 (labels omitted: 3)")]
