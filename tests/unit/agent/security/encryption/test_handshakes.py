"""Tests when the agent starts and retries WireGuard handshakes."""

from services.agent.security.encryption.handshakes import BATCH_SIZE, RETRY_SECONDS, YIELD_SECONDS, Handshakes


def test_only_wireguard_peer_with_lower_key_starts_and_retries_handshake():
    schedule = Handshakes("m")
    assert [schedule.take_due({"a", "z"}, now) for now in (0, 1, RETRY_SECONDS)] == [["z"], [], ["z"]]
    assert schedule.take_due(set(), 100) == []


def test_handshake_with_new_wireguard_peer_is_delayed_if_peer_should_initiate():
    schedule = Handshakes("m")
    schedule.add_peers(["a", "z"], 0)
    assert [schedule.take_due(set(), now) for now in (0, YIELD_SECONDS, 100)] == [["z"], ["a"], []]
    assert not schedule.has_pending_handshakes


def test_wireguard_handshake_retries_do_not_starve_other_peers():
    schedule, peers = Handshakes("a"), {f"k{number}" for number in range(3 * BATCH_SIZE)}
    batches = [schedule.take_due(peers, turn * RETRY_SECONDS) for turn in range(3)]
    assert [len(each) for each in batches] == [BATCH_SIZE] * 3
    assert set().union(*batches) == peers
