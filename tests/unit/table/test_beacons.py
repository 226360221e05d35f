"""Tests when a table's publisher sends a beacon (heartbeat), and which sequence range it covers."""

from cilia.table.beacons import (
    BEACON_SECONDS,
    BEACON_WINDOW,
    HEADS_AT_ONCE,
    HEADS_PER_SECOND,
    IDLE_BEACON_SECONDS,
    BeaconSchedule,
)


def test_state_publisher_sends_first_heartbeat_immediately_and_next_after_one_second() -> None:
    beacons = BeaconSchedule()
    assert beacons.seconds_left(0.0) == 0.0
    beacons.begin_interval(100.0, 5, 0)
    assert beacons.seconds_left(100.0) == BEACON_SECONDS
    assert beacons.seconds_left(100.0 + 2 * BEACON_SECONDS) == 0.0


def test_on_demand_state_heartbeat_replaces_periodic_one_only_when_that_is_due() -> None:
    beacons = BeaconSchedule()
    beacons.begin_interval(100.0, 5, 0)
    assert not beacons.is_regular(100.5, asked_for=True)
    assert beacons.is_regular(100.0 + BEACON_SECONDS, asked_for=True)
    assert beacons.is_regular(100.5, asked_for=False)


def test_periodic_state_heartbeat_covers_recent_changes_or_whole_changelog() -> None:
    beacons = BeaconSchedule()
    reached = [beacons.begin_interval(float(turn), 100 + turn, 7) for turn in range(BEACON_WINDOW + 3)]
    assert reached[0] == 7
    assert reached[1 : BEACON_WINDOW + 1] == [100] * BEACON_WINDOW
    assert reached[BEACON_WINDOW + 1 :] == [101, 102]
    assert beacons.window(7) == 103


def test_state_heartbeats_rate_limit_number_of_listed_shards() -> None:
    beacons, named = BeaconSchedule(), 0
    assert beacons.room(0.0) == HEADS_AT_ONCE
    for tenth in range(10_000):
        room = beacons.room(tenth / 10)
        if room >= 55:
            beacons.note(tenth, 55)
            named += 55
    assert named <= HEADS_AT_ONCE + 1000 * HEADS_PER_SECOND
    assert beacons.room(10_000.0) == HEADS_AT_ONCE


def test_state_publisher_sends_fewer_heartbeats_while_idle() -> None:
    beacons, now, pauses = BeaconSchedule(), 0.0, []
    for _ in range(BEACON_WINDOW + 3):
        beacons.begin_interval(now, 5, 0)
        pauses.append(beacons.seconds_left(now))
        now += pauses[-1]
    assert pauses == [BEACON_SECONDS] * BEACON_WINDOW + [IDLE_BEACON_SECONDS] * 3
    assert beacons.note_activity()
    assert beacons.seconds_left(now - 5) == 0
    beacons.begin_interval(now, 6, 0)
    assert not beacons.note_activity()
    assert beacons.seconds_left(now) == BEACON_SECONDS
