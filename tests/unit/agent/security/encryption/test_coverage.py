"""Tests that addresses stay encrypted when a restore of etcd removes them from their table."""

import pytest

from services.agent.security.encryption.coverage import COVERAGE_FILE, Coverage, Listing, read_coverage, write_coverage

REMOTE = {"10.2.0.0/16": 1}
KNOWN = Coverage(REMOTE, 50)


def follow(coverage, entries, sequence, ordered_ns=10):
    return coverage.following(Listing(entries, sequence), ordered_ns=ordered_ns, now_ns=20)


def test_a_deleted_row_is_released_but_not_the_rows_of_an_incomplete_table():
    assert not follow(KNOWN, {}, 51).entries
    assert KNOWN.following(None, ordered_ns=10, now_ns=20) == KNOWN


@pytest.mark.parametrize("sequence", [3, 1_000_000_000_060])
def test_a_row_that_a_restore_removed_stays_until_it_returns_or_a_newer_order_comes(tmp_path, sequence):
    write_coverage(str(tmp_path), {"clusters": follow(KNOWN, {}, sequence)})
    lost = read_coverage(str(tmp_path))["clusters"]
    assert follow(lost, {}, sequence + 100).entries == REMOTE
    assert not follow(lost, REMOTE, sequence + 1).lost
    assert not follow(lost, {}, sequence, ordered_ns=21).entries


@pytest.mark.parametrize("data", [b"{", b'{"pools":{"lost":{"nonsense":1}}}'])
def test_a_damaged_file_is_reported(tmp_path, caplog, data):
    (tmp_path / COVERAGE_FILE).write_bytes(data)
    assert read_coverage(str(tmp_path)) == {}
    assert COVERAGE_FILE in caplog.text
