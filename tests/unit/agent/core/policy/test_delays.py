"""Tests how the agent measures the delay between a policy change and its enforcement."""

from cilia.contracts.ids import Identity
from services.agent.core.policy.pending import PolicyDelays

WEB, DB = Identity(300), Identity(301)


def test_policy_enforcement_delay_is_measured_from_oldest_change_in_batch() -> None:
    delays = PolicyDelays(iter([1.0, 2.0, 3.0, 5.0]).__next__)
    for identity in (WEB, DB, WEB):
        delays.begin(identity)
    delays.end([WEB, DB])
    assert (sum(delays.histogram.counts), delays.histogram.sum) == (1, 4)


def test_policy_enforcement_delay_includes_time_waiting_for_map_space() -> None:
    delays = PolicyDelays(iter([0.0, 0.0, 1.0, 60.0]).__next__)
    delays.begin(WEB)
    delays.begin(DB)
    delays.end([WEB])
    delays.end([WEB, DB])
    assert (sum(delays.histogram.counts), delays.histogram.sum) == (2, 61)


def test_policy_enforcement_delay_is_not_recorded_for_identity_that_left_node() -> None:
    delays = PolicyDelays()
    delays.begin(WEB)
    delays.forget(WEB)
    delays.end([WEB])
    assert not any(delays.histogram.counts)
