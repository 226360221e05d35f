"""Tests when a table's publisher sends a beacon (heartbeat), and which sequence range it covers."""

from cilia.table.beacons import (
    BEACON_SECONDS,
    BEACON_WINDOW,
    HEADS_AT_ONCE,
    HEADS_PER_SECOND,
    IDLE_BEACON_SECONDS,
    BeaconSchedule,
)


def test_the_first_is_due_at_once_and_the_next_a_second_later() -> None:
    beacons = BeaconSchedule()
    assert beacons.seconds_left(0.0) == 0.0
    beacons.begin_interval(100.0, 5, 0)
    assert beacons.seconds_left(100.0) == BEACON_SECONDS
    assert beacons.seconds_left(100.0 + 2 * BEACON_SECONDS) == 0.0


def test_one_that_is_asked_for_is_regular_only_if_that_one_is_due_too() -> None:
    beacons = BeaconSchedule()
    beacons.begin_interval(100.0, 5, 0)
    assert not beacons.is_regular(100.5, asked_for=True)
    assert beacons.is_regular(100.0 + BEACON_SECONDS, asked_for=True)
    assert beacons.is_regular(100.5, asked_for=False)


def test_a_regular_one_reaches_back_over_the_window_and_before_that_over_the_log() -> None:
    beacons = BeaconSchedule()
    reached = [beacons.begin_interval(float(turn), 100 + turn, 7) for turn in range(BEACON_WINDOW + 3)]
    assert reached[0] == 7
    assert reached[1 : BEACON_WINDOW + 1] == [100] * BEACON_WINDOW
    assert reached[BEACON_WINDOW + 1 :] == [101, 102]
    assert beacons.window(7) == 103


def test_beacons_name_many_shards_after_a_quiet_time_and_few_in_the_long_run() -> None:
    beacons, named = BeaconSchedule(), 0
    assert beacons.room(0.0) == HEADS_AT_ONCE
    for tenth in range(10_000):
        room = beacons.room(tenth / 10)
        if room >= 55:
            beacons.note(tenth, 55)
            named += 55
    assert named <= HEADS_AT_ONCE + 1000 * HEADS_PER_SECOND
    assert beacons.room(10_000.0) == HEADS_AT_ONCE


def test_beacons_become_rare_after_an_idle_window_and_frequent_after_activity() -> None:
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
