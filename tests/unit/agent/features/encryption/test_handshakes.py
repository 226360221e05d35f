"""Tests when the agent starts and retries WireGuard handshakes."""

import math

import pytest

from services.agent.features.encryption.handshakes import (
    BATCH_SIZE,
    CHECK_SECONDS,
    MAX_CHECKS,
    RETRY_SECONDS,
    YIELD_SECONDS,
    Handshakes,
)
from services.agent.features.wireguard.driver import Device, Peer

INITIATION, RESPONSE, KEEPALIVE = 148, 92, 32


def with_new_peer():
    schedule = Handshakes("m")
    schedule.check_peers(["z"], 0)
    return schedule


def device_with(received, *, has_handshake=False):
    peers = {"z": Peer("192.0.2.2", 1, frozenset())}
    return Device("m", 1, peers, {"z": 1.0} if has_handshake else {}, {"z": received})


def run_checks(schedule, *devices):
    return [schedule.take_stalled(device, schedule.next_due) for device in devices]


def test_only_wireguard_peer_with_lower_key_starts_and_retries_handshake():
    schedule = Handshakes("m")
    assert [schedule.take_due({"a", "z"}, now) for now in (0, 1, RETRY_SECONDS)] == [["z"], [], ["z"]]
    assert schedule.take_due(set(), 100) == []


def test_handshake_with_new_wireguard_peer_is_delayed_if_peer_should_initiate():
    schedule = Handshakes("m")
    schedule.add_peers(["a", "z"], 0)
    assert [schedule.take_due(set(), now) for now in (0, YIELD_SECONDS, 100)] == [["z"], ["a"], []]
    assert schedule.next_due == math.inf


def test_wireguard_handshake_retries_do_not_starve_other_peers():
    schedule, peers = Handshakes("a"), {f"k{number}" for number in range(3 * BATCH_SIZE)}
    batches = [schedule.take_due(peers, turn * RETRY_SECONDS) for turn in range(3)]
    assert [len(each) for each in batches] == [BATCH_SIZE] * 3
    assert set().union(*batches) == peers


@pytest.mark.parametrize("stalled", [device_with(INITIATION), device_with(INITIATION + RESPONSE, has_handshake=True)])
def test_crossed_wireguard_handshake_is_restarted_after_two_equal_checks(stalled):
    schedule = with_new_peer()
    assert schedule.take_stalled(stalled, CHECK_SECONDS / 2) == []
    assert run_checks(schedule, *[stalled] * 4) == [[], ["z"], [], ["z"]]


@pytest.mark.parametrize("received", [RESPONSE, INITIATION + KEEPALIVE, INITIATION + RESPONSE + KEEPALIVE])
def test_checks_of_wireguard_peer_end_without_restart_once_it_has_a_session(received):
    schedule = with_new_peer()
    assert run_checks(schedule, device_with(INITIATION), device_with(received, has_handshake=True)) == [[], []]
    assert schedule.next_due == math.inf


@pytest.mark.parametrize(("received", "restarts"), [(0, 0), (INITIATION, MAX_CHECKS // 2)])
def test_checks_of_wireguard_peer_end_even_if_it_never_gets_a_session(received, restarts):
    schedule = with_new_peer()
    assert run_checks(schedule, *[device_with(received)] * MAX_CHECKS).count(["z"]) == restarts
    assert schedule.next_due == math.inf


def test_checks_of_wireguard_peer_end_when_it_is_removed():
    schedule = with_new_peer()
    assert run_checks(schedule, Device("m", 1, {}, {}, {})) == [[]]
    assert schedule.next_due == math.inf
